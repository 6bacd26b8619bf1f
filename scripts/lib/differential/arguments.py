"""Random arguments of every kind: most of them sensible, some at the edges of what is valid, some invalid."""
import hashlib

from . import grammar
from .edge_cases import EXPIRIES, FLOATS, INTEGERS, NAMES, NOT_INTEGERS, PATTERNS, STREAM_IDS, WORDS

# A script that calls its arguments as a command, in several ways.
CALLERS = [
    b"return redis.call(unpack(ARGV))",
    b"return redis.pcall(unpack(ARGV))",
]
# One that gets replies in RESP3.
MODERN = b"redis.setresp(3) return redis.call(unpack(ARGV))"
# A script that adds ARGV[1] members to a collection by the command ARGV[2].
FILLER = (
    b"for i = 1, ARGV[1] do redis.call(ARGV[2], KEYS[1], i, ARGV[3] .. i) end "
    b"return redis.call('OBJECT', 'ENCODING', KEYS[1])"
)

# One that adds ARGV[1] elements to a HyperLogLog.
ADDER = b"for i = 1, math.min(ARGV[1], 999) do redis.call('PFADD', tostring(KEYS[1]), i, ARGV[2] .. i) end"


class Arguments:
    """Fills templates. Each word in small letters is the name of a method here.

    `commands` are the templates that `command` stands for. No key has a hash tag, so those of one command are usually on several nodes.
    """

    def __init__(self, source, commands):
        self.random = source
        self.commands = commands
        self.names = sorted({template[0] for template in commands})
        self.last_key = self.last_script = b""
        self.last_ms = 1

    def fill(self, template):
        """A command in this template."""
        words = []
        for part in template:
            if isinstance(part, str):
                words += self.words_for(part)
                continue
            kind, inside = part
            if kind in (grammar.MANY, grammar.COUNTED):
                count = self.random.choice((1, 1, 2, 3, 5))
                words += [b"%d" % count] * (kind == grammar.COUNTED) + self.fill(inside * count)
            elif kind == grammar.ONE or self.random.randrange(5) < 2:
                words += self.fill(self.random.choice(inside))
        return words

    def words_for(self, part):
        if part == "command":
            return self.fill(self.random.choice(self.commands))
        return [getattr(self, part)() if part.islower() and hasattr(self, part) else part.encode()]

    def often(self, usual, edges, one_in=12):
        """The usual argument; once in so many times one at the edge of what is valid."""
        return usual if self.random.randrange(one_in) else self.random.choice(edges)

    def thing(self):
        kinds = (self.key, self.value, self.integer, self.float, self.seconds, self.db, self.word, self.pattern)
        return self.random.choice(kinds)()

    # Keys.

    def key(self):
        """The key of a string."""
        if self.random.randrange(3) == 0:
            return self.digit_key()
        return self.chosen(self.often(b"k%d" % self.random.randrange(12), NAMES))

    def digit_key(self):
        return self.chosen(self.often(b"%d" % self.random.randrange(8), NAMES))

    def of_type(self, name):
        """One of a few keys for values of one type; rarely another."""
        if self.random.randrange(60) == 0:
            return self.digit_key()
        return self.chosen(b"%s%d" % (name, self.random.randrange(3)))

    def hash(self):
        return self.of_type(b"hash")

    def list(self):
        return self.of_type(b"list")

    def set(self):
        return self.of_type(b"set")

    def sorted(self):
        return self.of_type(b"sorted")

    def equal(self):
        return self.of_type(b"equal")

    def rising(self):
        """Returns the key of a sorted set whose scores rise with its members."""
        return b"rising"

    def stream(self):
        return self.of_type(b"stream")

    def clock(self):
        """A stream whose ids are times, so that nothing but its newest id is asked for."""
        return b"clock"

    def numbers(self):
        return self.of_type(b"numbers")

    def bits(self):
        return self.of_type(b"bits")

    def estimate(self):
        return self.of_type(b"estimate")

    def places(self):
        return self.of_type(b"places")

    def any(self):
        return self.random.choice((self.digit_key, self.hash, self.list, self.set, self.sorted, self.stream))()

    def same(self):
        return self.last_key

    def chosen(self, key):
        self.last_key = key
        return key

    # Members of collections.

    def field(self):
        if self.random.randrange(10) == 0:
            return self.value()
        return self.often(b"f%d" % self.random.randrange(20), NAMES)

    def counter(self):
        """A field that mostly has a number."""
        return b"n%d" % self.random.randrange(3) if self.random.randrange(20) else self.field()

    def member(self):
        return b"%d" % self.random.randrange(20) if self.random.randrange(6) else self.value()

    def score(self):
        if self.random.randrange(30) == 0:
            return self.float()
        return self.often(b"%d" % self.random.randrange(20), (b"1.5", b"-2", b"inf", b"-inf", b"1e3", b"0.1"), 2)

    def least(self):
        return self.random.choice((b"-inf", b"(1", b"0", b"(1.5", b"3", self.score()))

    def most(self):
        return self.random.choice((b"+inf", b"(9", b"10", b"5", b"inf", self.score()))

    def first(self):
        return self.random.choice((b"-", b"[1", b"(2", b"[" + self.member()))

    def last(self):
        return self.random.choice((b"+", b"[3", b"(5", b"(" + self.member()))

    # Sorting.

    def digit(self):
        return b"%d" % self.random.randrange(8)

    def strings(self):
        """The pattern of `digit_key` keys, of which some are strings."""
        return b"*"

    def fields(self):
        return b"hash*->n0"

    # Streams.

    def group(self):
        return self.random.choice((b"g1", b"g2", b"g3"))

    def consumer(self):
        return self.random.choice((b"ann", b"bob", b"", b"eve"))

    def fresh(self):
        """The id of a new entry: mostly above all others."""
        self.last_ms += self.random.randrange(2)
        sequence = self.random.choice((b"", b"-*", b"-*", b"-*", b"-%d" % self.random.randrange(5)))
        return b"%d" % self.last_ms + sequence if self.random.randrange(30) else self.entry()

    def entry(self):
        """The id of an entry that may have been added lately."""
        match self.random.randrange(60):
            case 0:
                return self.random.choice(STREAM_IDS)
            case 1:
                return self.integer()
            case 2 | 3:
                return b"0"
        ms = max(self.last_ms - self.random.randrange(30), 0)
        return b"%d-%d" % (ms, self.random.randrange(3)) if self.random.randrange(3) == 0 else b"%d" % ms

    def bound(self):
        start = self.random.choice((b"", b"", b"("))
        return start + self.entry() if self.random.randrange(3) else self.random.choice((b"-", b"+"))

    # Places.

    def longitude(self):
        return self.degrees(180)

    def latitude(self):
        return self.degrees(85.05112878)

    def degrees(self, most):
        """Near to each other for the most part. Redis does not find places at exactly 180 degrees."""
        match self.random.randrange(12):
            case 0:
                return self.random.choice((b"0", b"-0", b"-180", b"179.9999", b"90", b"85.05112", b"-85.05112878", b"1e-9", b"x"))
            case 1 | 2 | 3:
                return b"%.6f" % self.random.uniform(-most, most)
        return b"%.4f" % self.random.uniform(10, 13)

    def distance(self):
        match self.random.randrange(12):
            case 0:
                return self.random.choice((b"0", b"-1", b"0.5", b"1e9", b"30000000", b"x"))
            case 1 | 2 | 3:
                return b"%d" % 10 ** self.random.randrange(8)
        return b"%d" % self.random.randrange(300)

    def unit(self):
        return self.often(self.random.choice((b"km", b"km", b"mi", b"m", b"ft")), (b"KM", b"x", b""), 30)

    # Bits.

    def bit(self):
        """A place in a string that counts bits: near, or behind the end of any."""
        match self.random.randrange(16):
            case 0:
                return b"%d" % self.random.choice((2**32, 2**32 + 1, 2**63 - 1, -1))
            case 1:
                return self.random.choice(NOT_INTEGERS)
            case 2 | 3 | 4:
                return b"#%d" % self.random.randrange(12)
        return b"%d" % self.random.randrange(300)

    def integer_type(self):
        """A type of BITFIELD."""
        sign, bits = self.random.choice((b"u", b"i")), self.random.choice((1, 8, 16, 63, 64, self.random.randrange(1, 65)))
        return self.often(b"%s%d" % (sign, bits), (b"u0", b"i65", b"U8", b"i", b"", b"u08", b"8"), 30)

    # Texts and numbers.

    def value(self):
        match self.random.randrange(10):
            case 0 | 1 | 2:
                return self.integer()
            case 3 | 4:
                return self.float()
            case 5:
                return self.random.randbytes(self.random.randrange(20))
            case 6:
                return self.random.choice((b"x", b"ab", b"abc")) * self.random.choice((1, 14, 15, 22, 44, 45, 64, 65, 300))
            case 7:
                return bytes(self.random.choices(b"abcd", k=self.random.randrange(60)))
            case 8:
                return b""
        return self.word()

    def token(self):
        """Returns one of so few values that they are often equal. Some are also names of options."""
        return self.random.choice((b"1", b"", b"ex", b"get"))

    def digest(self):
        """Returns the DIGEST of a token."""
        return self.random.choice((b"65cd25028f98f158", b"0F7FAA0C03E435F7"))

    def integer(self):
        match self.random.randrange(16):
            case 0:
                return self.random.choice(INTEGERS)
            case 1:
                return b"%d" % self.random.randrange(-(2**63), 2**63)
            case 2:
                return self.random.choice(NOT_INTEGERS)
        return b"%d" % self.random.randrange(-20, 200)

    def position(self):
        return b"%d" % self.random.randrange(-70, 70) if self.random.randrange(20) else self.integer()

    def count(self):
        return b"%d" % self.random.randrange(1, 20) if self.random.randrange(12) else self.position()

    def limit(self):
        """A number of members around one up to which encodings are small."""
        return b"%d" % (self.random.choice((0, 128, 512)) + self.random.randrange(3))

    def offset(self):
        """A place in a string: near, or behind the end of any, so that none becomes hundreds of megabytes long."""
        match self.random.randrange(12):
            case 0:
                return b"%d" % self.random.choice((2**29, 2**29 + 1, 2**31, 2**32, 2**63 - 1))
            case 1:
                return self.random.choice([*NOT_INTEGERS, b"-1", b"-9223372036854775808"])
        return b"%d" % self.random.randrange(80)

    def float(self):
        choice = self.random.randrange(16)
        if choice == 0:
            return self.random.choice(FLOATS)
        if choice == 1:
            return self.integer()
        sign = self.random.choice(("", "", "-"))
        digits = "".join(self.random.choices("0123456789", k=self.random.randint(1, 24)))
        if choice < 6:
            point = self.random.randint(0, len(digits))
            text = f"{digits[:point]}.{digits[point:]}" if self.random.randrange(5) else digits
        elif choice < 12:
            text = repr(self.random.uniform(0, 1000))
        elif choice < 15:
            exponent = self.random.choice((self.random.randint(-20, 20), self.random.randint(-400, 400)))
            text = f"{digits[0]}.{digits[1:]}e{exponent}"
        else:
            text = f"0x{self.random.randrange(2**70):x}.{self.random.randrange(2**30):x}p{self.random.randint(-80, 80)}"
        return (sign + text).encode()

    # Times: long enough not to end during the run, or over at once, or none.

    def seconds(self):
        return self.often(b"%d" % self.random.randrange(1000, 100_000), EXPIRIES)

    def millis(self):
        return self.often(b"%d" % self.random.randrange(1_000_000, 100_000_000), EXPIRIES)

    def when(self):
        """Seconds or milliseconds since the epoch: far ahead as either, or long past as either."""
        return self.often(b"%d" % self.random.randrange(20_000_000_000_000, 30_000_000_000_000), EXPIRIES)

    def date(self):
        """Seconds since the epoch that a field of a hash may have as its deadline."""
        return self.often(b"%d" % self.random.randrange(3_000_000_000, 70_368_744_178), EXPIRIES)

    def timeout(self):
        return self.often(b"0.001", (b"1e-3", b".002", b"-1", b"x", b"", b"nan", b"inf", b"1e100"))

    # Words of the protocol.

    def db(self):
        return self.often(b"0", (b"1", b"2", b"15", b"16", b"-1", self.integer()), 2)

    def pattern(self):
        return self.random.choice(PATTERNS)

    def word(self):
        return self.random.choice(WORDS) if self.random.randrange(3) else self.random.choice(self.names).encode()

    def name(self):
        name = self.random.choice(self.names)
        return self.random.choice((name, name.lower(), name + "*", name[:3] + "?")).encode()

    def setting(self):
        return self.random.choice((b"*-max-listpack-*", b"save", b"appendonly", b"timeout", b"set-max-*"))

    def caller(self):
        self.last_script = self.random.choice(CALLERS)
        return self.last_script

    def sha1(self):
        return hashlib.sha1(self.last_script).hexdigest().encode()

    def modern(self):
        return MODERN

    def adder(self):
        return ADDER

    def filler(self):
        return FILLER

    def prefix(self):
        """What members begin with: up to the longest that small encodings take, or a little more."""
        return self.random.choice((b"", b"x", b"x" * 60, b"x" * 64))
