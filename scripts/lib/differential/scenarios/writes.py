"""A key of each type, and commands that change it or only might. `@` stands for the prefix of the keys of one case."""

SETUP = ["SET @s 10", "SET @t v EX 100000", "RPUSH @l 1 2 3", "HSET @h f 1 g 2", "SADD @e 1 2 3", "ZADD @z 1 a 2 b",
         "XADD @x 1-1 f v", "XADD @x 2-1 f v", "XGROUP CREATE @x g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS @x >", "PFADD @p a"]
# `@n` does not exist after SETUP.
KEYS = "@s @t @l @h @e @z @x @p @n".split()
READS = ["MGET @s @t", "LRANGE @l 0 -1", "HMGET @h f g n", "SMISMEMBER @e 1 2 3 4", "ZRANGE @z 0 -1 WITHSCORES", "XRANGE @x - +",
         "XPENDING @x g", "PFCOUNT @p", "TYPE @n"]

COMMANDS = [command.strip() for line in """
GET @s; SET @s 1; SET @s 10; SET @s 1 NX; SET @n 1 XX; SET @n 1; SETNX @s 1; SETEX @s 10000 1; PSETEX @s 10000000 1; GETSET @s 1
GETDEL @s; GETDEL @n; GETEX @s; GETEX @s EX 10000; GETEX @s PERSIST; GETEX @t PERSIST; APPEND @s 1; APPEND @s ''; SETRANGE @s 0 ''
SETRANGE @s 0 1; INCR @s; INCR @t; INCRBY @s 0; DECR @s; DECRBY @s 2; INCRBYFLOAT @s 1.5; MSET @s 1 @n 2; MSETNX @s 1 @n 2
SETBIT @s 0 0; SETBIT @s 0 1; BITFIELD @s GET u8 0; BITFIELD @s SET u8 0 49; BITFIELD @s INCRBY u8 0 1; BITOP NOT @n @s
DEL @s; DEL @n; UNLINK @l; TOUCH @s; EXPIRE @s 10000; EXPIRE @s 10000 XX; EXPIRE @n 10000; PEXPIRE @s 0; PERSIST @s; PERSIST @t
RENAME @s @n; RENAME @s @s; RENAMENX @s @t; COPY @l @n; COPY @s @t; COPY @s @t REPLACE; SORT @l; SORT_RO @l; SORT @l STORE @n
LPUSH @l 0; RPUSH @s 0; LPUSHX @n 0; RPUSHX @l 0; LPOP @l; LPOP @l 0; RPOP @l 5; LPOP @n; LSET @l 0 1; LSET @l 9 1; LREM @l 0 1
LREM @l 0 9; LTRIM @l 0 -1; LTRIM @l 1 1; LINSERT @l BEFORE 2 9; LINSERT @l BEFORE 9 9; LMOVE @l @n LEFT LEFT; RPOPLPUSH @l @l
RPOPLPUSH @l @s; LMPOP 2 @n @l LEFT; BLPOP @l 1; BRPOP @n @l 1; BLMOVE @l @n LEFT LEFT 1; BRPOPLPUSH @l @n 1; BLMPOP 1 1 @l LEFT
HSET @h f 1; HSET @h n 1; HMSET @h n 1; HSETNX @h f 2; HDEL @h f; HDEL @h n; HINCRBY @h f 0; HINCRBYFLOAT @h f 1.5
SADD @e 1; SADD @e 4; SREM @e 1; SREM @e 4; SPOP @e 0; SMOVE @e @n 1; SMOVE @e @n 4; SMOVE @e @e 1; SUNIONSTORE @n @e
SINTERSTORE @n @e @n; SDIFFSTORE @e @e @e; SINTERCARD 1 @e
ZADD @z 1 a; ZADD @z 3 a; ZADD @z NX 3 a; ZADD @n XX 1 a; ZADD @z GT 0 a; ZINCRBY @z 0 a; ZINCRBY @z 1 a; ZREM @z a; ZREM @z n
ZPOPMIN @z; ZPOPMAX @z 0; BZPOPMIN @z 1; ZMPOP 1 @z MAX; BZMPOP 1 1 @z MIN; ZREMRANGEBYSCORE @z 5 6; ZREMRANGEBYRANK @z 0 0
ZRANGESTORE @n @z 0 -1; ZRANGESTORE @n @z 5 6; ZUNIONSTORE @n 1 @z; ZINTERSTORE @z 1 @z; ZDIFFSTORE @n 2 @z @z; ZUNION 1 @z
GEOADD @n 1 1 a; GEORADIUS @z 1 1 1 km; GEOSEARCHSTORE @n @z FROMLONLAT 1 1 BYRADIUS 1 km; PFADD @p a; PFADD @p b; PFMERGE @n @p
XADD @x 3-1 f v; XADD @x 1-1 f v; XADD @n NOMKSTREAM 1-1 f v; XDEL @x 1-1; XDEL @x 9-9; XTRIM @x MAXLEN 1; XTRIM @x MAXLEN 9
XACK @x g 1-1; XREADGROUP GROUP g c STREAMS @x >; XCLAIM @x g d 0 1-1; XAUTOCLAIM @x g d 0 0; XSETID @x 9-9; XGROUP CREATE @x h 0
XGROUP CREATE @n g 0 MKSTREAM; XGROUP SETID @x g 0; XGROUP CREATECONSUMER @x g d; XGROUP DELCONSUMER @x g c; XGROUP DESTROY @x g
""".strip().splitlines() for command in line.split(";")]

# Commands that Redis 7.2 does not have, by the beginning of the other server's name and version.
LATER_COMMANDS = [
    (("valkey", "redis-8"), "SET @s 1 IFEQ 10; SET @s 1 IFEQ 9; SET @n 1 IFEQ 9"),
    ("valkey", "DELIFEQ @s 10; DELIFEQ @s 9; DELIFEQ @l 1"),
    ("redis-8", "SET @n 1 IFNE 9; DELEX @l; DELEX @s IFEQ 10; DELEX @s IFNE 10; DELEX @s IFDNE 0123456789abcdef; DIGEST @s"),
    ("redis-8", "XDELEX @x DELREF IDS 1 1-1; XDELEX @x ACKED IDS 1 1-1; XACKDEL @x g IDS 1 1-1; XACKDEL @x g IDS 1 2-1"),
    (("valkey", "redis-8"), "MSETEX 2 @s 1 @n 2 EX 10000; MSETEX 2 @s 1 @n 2 NX; MSETEX 2 @t 1 @l 2 XX KEEPTTL"),
]


def commands_for(oracle_name):
    """Returns the commands that the other server has."""
    return COMMANDS + [it for oracle, line in LATER_COMMANDS if oracle_name.startswith(oracle) for it in line.split("; ")]


def prefixed(prefix, commands):
    """Returns the commands with a prefix in the place of each `@`."""
    return [command.replace("@", prefix) for command in commands]


def in_script(command, before=""):
    """Returns an EVAL that runs the Lua text `before` and then the command. KEYS[1] is `@t`."""
    return f'EVAL "{before} return redis.call(unpack(ARGV))" 1 @t {command}'
