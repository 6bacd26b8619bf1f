"""Collects the licence texts of annulet and of everything that is compiled into it."""
import collections
import functools
import json
import pathlib
import re
import shutil

from .. import ROOT, require
from ..processes import run

LICENCE_NAME = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
# Crates that are published without a licence file, and the crate of the same repository that has the file.
LICENSED_WITH = {"mlua-sys": "mlua"}
# C libraries whose licence is a comment in a header: the crate with the sources, the header, and a pattern for the comment.
IN_HEADERS = {
    "Lua": ("lua-src", "lua-5.1.*/lua.h", r"\* Copyright \(C\).*?DEALINGS IN THE SOFTWARE\."),
    "SQLite": ("libsqlite3-sys", "sqlite3/sqlite3.h", r"\*\* The author disclaims copyright.*?than you give\."),
}
# `cargo deny` does not see these bundled works, so `check` looks for a phrase from the licence of each.
BUNDLED = {"jemalloc": "Jason Evans", "Lua": "Lua.org, PUC-Rio", "SQLite": "disclaims copyright", "ring": "Brian Smith",
           "BoringSSL": "LICENSE-BoringSSL", "fiat-crypto": "fiat-crypto", "uPlot": "Leon Sorokin", "Zstandard": "Meta Platforms"}


def write(folder):
    """Creates a folder with all licence texts."""
    folder.mkdir(parents=True)
    for path in ROOT.glob("LICENSE-*"):
        shutil.copy(path, folder)
    (folder / "THIRD-PARTY.txt").write_text(third_party(), encoding="utf-8")
    notices = pathlib.Path(_rustc("sysroot"), "share/doc/rust/COPYRIGHT-library.html")
    require(notices.exists(), f"{notices} is missing, which has the licences of Rust's standard library; install Rust with rustup")
    shutil.copy(notices, folder / "RUST-STANDARD-LIBRARY.html")


def check(text):
    """Raises `Failed` unless the text of a THIRD-PARTY.txt covers the bundled C and JavaScript libraries."""
    for name, phrase in BUNDLED.items():
        require(phrase in text, f"the licence of {name} is missing")


@functools.cache
def third_party():
    """Returns the licences of all dependencies. A text that several dependencies share appears once."""
    titles = collections.defaultdict(list)
    for title, text in _texts():
        titles[text.strip("\n")].append(title)
    rule = "=" * 100
    sections = ["\n".join([rule, *names, rule, "", text]) for text, names in titles.items()]
    return "\n\n".join(["annulet contains the following software. Each heading names the source of the text below it.", *sections]) + "\n"


def _texts():
    """Yields a title and a text for each licence. Raises `Failed` if a dependency has none."""
    metadata = run(["cargo", "metadata", "--locked", "--format-version", 1, "--filter-platform", _rustc("host-tuple")], cwd=ROOT)
    crates = [crate for crate in json.loads(metadata)["packages"] if crate["source"]]
    by_name = {crate["name"]: crate for crate in crates}
    linked = run(["cargo", "tree", "--locked", "--package", "annulet", "--edges", "normal,no-proc-macro", "--prefix", "none"], cwd=ROOT)
    for crate in crates:
        if f"{crate['name']} v{crate['version']}" in linked.splitlines():
            source = by_name.get(LICENSED_WITH.get(crate["name"]), crate)
            yield from _files(f"{crate['name']} {crate['version']} ({crate['license']})", _folder(source))
    for name, (crate, header, pattern) in IN_HEADERS.items():
        path = next(_folder(by_name[crate]).glob(header), None)
        comment = path and re.search(pattern, path.read_text(encoding="utf-8"), re.DOTALL)
        require(comment, f"the licence of {name} is no longer in {header} of {crate}; update {__file__}")
        yield f"{name}: {path.name}", re.sub(r"^\*+ ?", "", comment[0], flags=re.MULTILINE)
    for folder in sorted(ROOT.glob("crates/*/assets/vendor/*")):
        yield from _files(folder.name, folder)


def _files(title, folder):
    """Yields the licence files at any depth of a folder, since bundled sources have their own."""
    paths = sorted(path.relative_to(folder) for path in folder.rglob("*") if path.is_file())
    paths = [path for path in paths if any(map(LICENCE_NAME.match, path.parts))]
    require(paths, f"{title} has no licence file; see LICENSED_WITH in {__file__}")
    for path in paths:
        yield f"{title}: {path}", (folder / path).read_text(encoding="utf-8", errors="replace")


def _folder(crate):
    return pathlib.Path(crate["manifest_path"]).parent


def _rustc(question):
    return run(["rustc", "--print", question], cwd=ROOT).strip()
