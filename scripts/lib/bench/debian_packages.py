"""Real values for a cache: the records of Debian's packages, as JSON."""
import json
import random
import re

from .. import Failed, Unavailable
from ..processes import run

CHECKSUM_FIELDS = {"MD5sum", "SHA1", "SHA256", "SHA512", "Description-md5"}
# A dictionary could hold a large part of fewer records. Without its package lists, apt knows only the installed packages.
RECORDS_MIN = 10_000


def records():
    """Returns the records that apt knows, without checksums and shuffled. Raises `Unavailable` if there are too few."""
    try:
        paragraphs = run(["apt-cache", "dumpavail"]).strip().split("\n\n")
    except Failed:
        paragraphs = []
    if len(paragraphs) < RECORDS_MIN:
        raise Unavailable("`apt-cache dumpavail` lists too few packages; use Debian, and run `apt-get update` first")
    random.Random(1).shuffle(paragraphs)
    return list(map(_as_json, paragraphs))


def _as_json(paragraph):
    # A line that begins with a space continues the field before it.
    fields = re.findall(r"^(\S+): (.*)", paragraph.replace("\n ", " "), re.MULTILINE)
    return json.dumps({name: value for name, value in fields if name not in CHECKSUM_FIELDS}).encode()
