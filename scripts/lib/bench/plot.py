"""The plot of the benchmark `scaling`, as SVG. It has its own background, in light or dark colours as the reader prefers."""
import math

WIDTH, HEIGHT = 880, 590
PANEL_WIDTH, PANEL_HEIGHT = 350, 165
# The test and the title of each panel, and the upper left corner of its plotting area.
PANELS = (("GET P=16", "GET in pipelines of 16", 60, 92), ("SET P=16", "SET in pipelines of 16", 490, 92),
          ("GET P=1", "single GET", 60, 322), ("SET P=1", "single SET", 490, 322))
# The text of each series in the legend, and its classes. The legend has three columns.
LINES = {
    "annulet": ("annulet, plain clients", "a"),
    "annulet-replica": ("annulet, plain clients, sync replica", "a replica"),
    "twemproxy": ("twemproxy and Valkeys, plain clients", "b"),
    "annulet-cluster-client": ("annulet, cluster clients", "c"),
    "valkey-cluster": ("Valkey Cluster, cluster clients", "d"),
    "valkey-cluster-replica": ("Valkey Cluster, async replica", "d replica"),
}
STYLE = """<style>
.card { fill: #ffffff; stroke: #d0d7de }
text { font-family: system-ui, "Segoe UI", Helvetica, Arial, sans-serif; font-size: 13px; fill: #1f2328 }
.title { font-size: 16px; font-weight: 600 }
.panel { font-weight: 600 }
.soft { fill: #59636e }
.grid { stroke: #d0d7de }
.one { stroke: #59636e }
.series { stroke: currentColor; fill: currentColor }
.series polyline { fill: none; stroke-width: 2.2 }
.replica polyline { stroke-dasharray: 6 4 }
.a { color: #2f6fde } .b { color: #d9590b } .c { color: #0f8a7e } .d { color: #a04fc4 }
@media (prefers-color-scheme: dark) {
.card { fill: #0d1117; stroke: #3d444d }
text { fill: #f0f6fc }
.soft { fill: #9198a1 }
.grid { stroke: #3d444d }
.one { stroke: #9198a1 }
.a { color: #58a6ff } .b { color: #f0883e } .c { color: #39c5ae } .d { color: #d2a8ff }
}
</style>"""
TITLE = "CPU per request by cluster size, as a multiple of one Valkey"


def as_svg(records, sessions):
    records = [record for record in records if record["series"] in LINES and record["test"] in [panel[0] for panel in PANELS]]
    caption = ("From a quick run, which is too short to be a measurement." if any(session["quick"] for session in sessions)
               else "Lower is better. All processes of a cluster count. Both axes are logarithmic.")
    elements = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" role="img" aria-labelledby="title">',
                f'<title id="title">{TITLE}</title>', STYLE,
                f'<rect class="card" x="0.5" y="0.5" width="{WIDTH - 1}" height="{HEIGHT - 1}" rx="12"/>',
                _text(24, 30, TITLE, "title"), _text(24, 51, caption, "soft")]
    for panel in PANELS if records else ():
        elements += _panel(records, *panel)
    for index, name in enumerate(name for name in LINES if any(record["series"] == name for record in records)):
        x, y = 24 + index % 3 * 280, HEIGHT - 48 + index // 3 * 24
        elements += [_line(LINES[name][1], [(x, y), (x + 26, y)], dots=False), _text(x + 32, y + 4, LINES[name][0])]
    return "\n".join([*elements, "</svg>\n"])


def _panel(records, test, title, left, top):
    """The elements of one panel. All panels have the same axes."""
    sizes = sorted({record["nodes"] for record in records})
    powers = [math.log2(record["ratio"]) for record in records]
    lowest, highest = math.floor(min(0, *powers)), math.ceil(max(1, *powers))

    def x_of(nodes):
        return left + PANEL_WIDTH * math.log(nodes) / math.log(max(2, sizes[-1]))

    def y_of(ratio):
        return top + PANEL_HEIGHT * (highest - math.log2(ratio)) / (highest - lowest)

    yield _text(left, top - 11, title, "panel")
    for ratio in (2 ** power for power in range(lowest, highest + 1)):
        yield f'<path class="{"one" if ratio == 1 else "grid"}" d="M{left} {y_of(ratio):.1f}h{PANEL_WIDTH}"/>'
        yield _text(left - 8, y_of(ratio) + 4, f"{ratio:g}×", "soft", "end")
    for nodes in sizes:
        yield _text(x_of(nodes), top + PANEL_HEIGHT + 19, f"{nodes} nodes" if nodes == sizes[-1] else nodes, "soft", "middle")
    # The first series of the legend is drawn last, on top of the others.
    for name, (_, classes) in reversed(LINES.items()):
        points = sorted((x_of(it["nodes"]), y_of(it["ratio"])) for it in records if (it["series"], it["test"]) == (name, test))
        if points:
            yield _line(classes, points)


def _line(classes, points, dots=True):
    circles = "".join(f'<circle cx="{x:.1f}" cy="{y:.1f}" r="2.6"/>' for x, y in points) if dots else ""
    return f'<g class="series {classes}"><polyline points="{" ".join(f"{x:.1f},{y:.1f}" for x, y in points)}"/>{circles}</g>'


def _text(x, y, text, classes="", anchor="start"):
    return f'<text class="{classes}" x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{text}</text>'
