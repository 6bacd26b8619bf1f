"""Checks the links between the files of the repository. Links to other sites are not checked."""
import collections
import functools
import os
import pathlib
import re

FOLDERS = (".ci", ".github", "config", "crates", "docs", "scripts")
IGNORED_FOLDERS = {"__pycache__", ".ruff_cache", "node_modules", "target", "vendor"}
# These tests invent the names of pages.
IGNORED_FILES = ("crates/xtask/src/tidy/tests.rs", "scripts/lib/docs/tests.py")
CODE_BLOCK = re.compile(r"^ *(```+).*?^ *\1", re.MULTILINE | re.DOTALL)
CODE_SPAN = re.compile(r"(`+).+?\1")
# The target of an inline link, of an image, or of a link definition.
LINK = re.compile(r"\]\(([^)\s]+)[^)]*\)|^\[[^]^]+\]: +(\S+)", re.MULTILINE)
# A page that a comment or a message names, in the repository or in the Debian package.
CITATION = re.compile(r"(?:(?<![\w/-])docs|/usr/share/doc/annulet)/([\w/-]+\.md(?:#[\w-]+)?)")


def problems(root):
    """Yields a line for each broken link or citation, and for each page that the table of contents lacks."""
    docs = root / "docs"
    for file in sorted(set(_files(root)) - {root / name for name in IGNORED_FILES}):
        text = file.read_text(errors="replace")
        # A link in the book must stay in docs/, because the built book has no other files.
        boundary = docs if file.is_relative_to(docs) else root
        found = {(line, _problem(target, file, boundary)) for line, target in (_links(text) if file.suffix == ".md" else ())}
        found |= {(line, _problem(f"docs/{target}", root / "README.md", root)) for line, target in _matches(CITATION, text)}
        for line, problem in sorted(entry for entry in found if entry[1]):
            yield f"{file.relative_to(root)}:{line}: {problem}"
    summary = docs / "SUMMARY.md"
    listed = {docs / target for _, target in _links(summary.read_text())}
    for page in sorted(set(docs.rglob("*.md")) - listed - {summary}):
        yield f"{page.relative_to(root)}: add this page to docs/SUMMARY.md"


def _problem(target, page, boundary):
    """Returns what is wrong with a link on `page`, or None."""
    # A colon marks a URL, or a Rust path that rustdoc checks.
    if ":" in target:
        return None
    name, _, anchor = target.partition("#")
    file = (page.parent / name).resolve() if name else page
    if not file.is_file():
        return f"{target} is not a file"
    if not file.is_relative_to(boundary) or file == boundary / "SUMMARY.md":
        return f"{target} is not in the book; name the file without a link"
    if anchor and anchor not in _anchors(file):
        return f"{target} matches no heading"
    return None


@functools.cache
def _anchors(page):
    """Returns the anchors that GitHub and mdBook give to the headings of a page."""
    headings = re.findall(r"(?m)^#+ +(.*)", CODE_BLOCK.sub("", page.read_text(errors="replace")))
    counts = collections.Counter(re.sub(r"[^\w -]", "", LINK.sub("", heading)).lower().replace(" ", "-") for heading in headings)
    return {f"{anchor}-{number}" if number else anchor for anchor, count in counts.items() for number in range(count)}


def _links(text):
    prose = CODE_BLOCK.sub(lambda block: "\n" * block[0].count("\n"), text)
    return _matches(LINK, CODE_SPAN.sub("code", prose))


def _matches(pattern, text):
    """Returns the line number and the captured text of each match."""
    return [(text.count("\n", 0, match.start()) + 1, match[match.lastindex]) for match in pattern.finditer(text)]


def _files(root):
    """Yields the files of the project. It does not ask git, so that it also works in an unpacked archive."""
    yield from (file for file in root.iterdir() if file.is_file())
    for top in FOLDERS:
        for folder, subfolders, names in os.walk(root / top):
            subfolders[:] = set(subfolders) - IGNORED_FOLDERS
            yield from (pathlib.Path(folder, name) for name in names)
