"""Arguments at the edges of what is valid, and some behind them."""

NAMES = [b"", b"\x00\xff\r\n", b"with spaces", b"7", b"long" * 80]
INTEGERS = [
    b"0", b"1", b"-1", b"9", b"10", b"9999", b"10000", b"2147483647", b"-2147483648", b"2147483648", b"4294967295",
    b"9223372036854775807", b"-9223372036854775808", b"9223372036854775806", b"-9223372036854775807",
    b"9223372036854775808", b"-9223372036854775809", b"18446744073709551615", b"18446744073709551616",
]  # fmt: skip
NOT_INTEGERS = [b"", b" 1", b"1 ", b"+1", b"01", b"-0", b"1.0", b"1e3", b"0x10", b"one", b"1\x00", b"-", b"--1", b"1" * 400]
EXPIRIES = NOT_INTEGERS + INTEGERS + [b"9223372036854775", b"9223372036854776", b"-9223372036854775"]
STREAM_IDS = [
    b"0-0", b"0-1", b"-", b"+", b"$", b">", b"*", b"", b"1-", b"-1", b"1-1-1", b"+1-1", b"01-01", b"1-x", b"x-1", b"5-*",
    b"18446744073709551615-18446744073709551615", b"18446744073709551615", b"18446744073709551616-1",
]  # fmt: skip
FLOATS = [
    b"0", b"-0", b"0.0", b"-0.0", b".5", b"5.", b".", b"+1.5", b"--1", b"1e", b"1e+", b"e5", b"1.5.5", b"1,5", b" 1.5",
    b"1.5 ", b"", b"inf", b"-inf", b"Infinity", b"+INF", b"nan", b"-NaN", b"0x", b"0x1p3", b"0X.8P-1", b"0xg", b"0x1p",
    b"1e308", b"-1e308", b"1e400", b"1e4932", b"-1e4932", b"1.18973149535723176502e4932", b"1e4933", b"1e-17", b"5e-18",
    b"5.0000001e-18", b"1.5e-17", b"1e-4950", b"1e-4951", b"4e-4951", b"1e-4952", b"1e99999999999999999999",
    b"1e-99999999999999999999", b"0e99999999999999999999", b"18446744073709551616", b"9007199254740993", b"1e17", b"0.1",
    b"123456789012345678901234567890", b"0." + b"0" * 100 + b"1", b"9" * 5119, b"1." + b"0" * 5117, b"1." + b"0" * 5118,
]  # fmt: skip
PATTERNS = [
    b"*", b"k*", b"k?", b"k1?", b"{t}*", b"k[1-3]", b"k[^1-3]", b"k[3-1]", b"*1", b"?", b"", b"\\k1", b"k\\*", b"[", b"k[",
    b"**1", b"k1\\", b"*\xff*", b"*long*long*", b"[k]1", b"[]", b"k[\\1]", b"*[0-9]", b"nothing",
]  # fmt: skip
WORDS = [
    b"", b"foo", b"a b", b"get", b"GET", b"nx", b"XX", b"on", b"off", b"yes", b"no", b"maybe", b"default", b"normal",
    b"replica", b"master", b"pubsub", b"lib-ver", b"help", b"list", b"id", b"info", b"string", b"all", b"everything",
    b"keyspace", b"nosuch", b"nosuch" * 30, b"\xff\x00\xfe", b"n\xc3\xa4me", b"127.0.0.1:1", b"3", b"2", b"4", b"0", b"-1",
    b"FILTERBY", b"PATTERN", b"ACLCAT", b"MODULE", b"client|list", b"object", b"encoding", b"%s%n", b"line\r\nbreak",
]  # fmt: skip
