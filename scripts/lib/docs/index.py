"""Generates the two lists of decisions. Each list is the end of its page."""
import re

from .. import ROOT

# The format of an entry on each page.
ENTRIES = {"docs/SUMMARY.md": "  - [{title}](decisions/{name})\n", "docs/decisions/README.md": "- [{title}]({name})\n"}


def write():
    for page in ENTRIES:
        (ROOT / page).write_text(_updated(page))


def problems():
    return [f"{page}: the list of decisions is out of date; run: scripts/docs index"
            for page in ENTRIES if (ROOT / page).read_text() != _updated(page)]


def _updated(page):
    text = re.sub(r"(?m)^ *- \[\d{4}.*\n", "", (ROOT / page).read_text())
    for decision in sorted(ROOT.glob("docs/decisions/[0-9]*.md")):
        text += ENTRIES[page].format(title=re.search(r"(?m)^# (.*)", decision.read_text())[1], name=decision.name)
    return text
