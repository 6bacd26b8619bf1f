"""The Lua libraries, called with random arguments. Results are compared exactly, errors only as having happened."""
import re

CALLS_EACH = 40
# Evaluates ARGV[1] and returns its results as text, since a reply would round numbers and drop the keys of tables.
EVALUATE = """
local function show(value)
  if type(value) == 'number' then return value ~= value and 'nan' or string.format('%.17g', value) end
  if type(value) == 'string' then return '"' .. value .. '"' end
  if type(value) == 'boolean' then return tostring(value) end
  if type(value) ~= 'table' then return type(value) end
  local parts = {}
  for key, item in pairs(value) do parts[#parts + 1] = show(key) .. '=' .. show(item) end
  table.sort(parts)
  return '{' .. table.concat(parts, ' ') .. '}'
end
local function results(ok, ...) return ok and select('#', ...) .. show({...}) or 'error' end
return results(pcall(assert(loadstring(ARGV[1]))))
"""
# What may stand for $NAME, separated by spaces.
CHOICES = {name: choices.split() for name, choices in {
    "int": "0 1 2 3 -1 -2 5 31 32 100 -100 1.5 '2' nil",
    "number": "$int 0.1 -2.5 127 128 255 256 -129 65536 2^31-1 2^31 2^32 -2^31-1 2^53 1e15 1e-7 123456.789",
    "float": "$number $number 1e100 1/0 -1/0",
    "text": r"'' 'a' 'a,b,,c' 'Hello\32World' '(a(b)c)' 'k=1;x=22' 'a\0b' '\255\128' '\n\t\34\\/' '0x1F' '1e2' '\03212' 12.5",
    "item": "a b , . %a %d %s %w %p %u %A %z [a-c] [^,] [%d=] (%w+) (.) () %b() %f[%w] %1 ( [ %%",
    "piece": "$item $item $item* $item+ $item- $item?",
    "pattern": "'$piece' '$piece$piece' '^$piece' '$piece$' '$piece$piece$piece' ''",
    "replacement": "'' 'x' '%0%0' '%1' '%2' '%%' {a=1,b=false} string.upper 7",
    "value": "$float $text $text true false $list {a=$value} {$value,$value} {[3]=$text} {[100]=1} cjson.null",
    "list": "{} {3,1,2} {'b','a','c'} {1,'a',2.5} {{1},{}}",
    "json": r'1 -0 1.5e3 01 1. 0x10 1e999 true null nul "a" "\u00e9" "\ud83d\ude00" "\ud83d" "\x" [] {} [$json,$json] {"a":$json} [1,]',
    "field": "b B h H i I l i3 I2 f d xb",
    "layout": "'$field$field' '>$field$field' '<!4$field$field'",
    "format": "%d %5d %-5d| %05d %+d %i %e %g %.3f %10.4g %s %y",
    "bitwise": "band bor bxor lshift rshift arshift rol ror tohex",
    "rounding": "floor ceil abs sqrt modf frexp",
}.items()}
CALLS = [f"return {call}" for call in """
string.find($text,$pattern,$int) string.find($text,$text,$int,true) string.match($text,$pattern,$int) string.sub($text,$int,$int)
string.gsub($text,$pattern,$replacement) string.gsub($text,$pattern,$replacement,$int) string.byte($text,$int,$int)
string.rep($text,$int) string.char($int,$int) string.upper($text),string.reverse($text) string.format('$format',$number)
string.format('%q%5.2s',$text,$text) tonumber($text) tonumber($text,16) tostring($float) select($int,1,2,3) unpack($list,$int,$int)
table.concat($list,$text,$int,$int) table.maxn($value) math.$rounding($float) math.fmod($float,$float),math.max($float,$float)
bit.$bitwise($number,$int) bit.tobit($number),bit.bnot($number),bit.bswap($number) cjson.encode($value)
cjson.decode([=[$json]=]) cjson.decode(cjson.encode($value)) cmsgpack.pack($value,$value) cmsgpack.unpack(cmsgpack.pack($value))
cmsgpack.unpack($text) cmsgpack.unpack_one(cmsgpack.pack($value,1)) cmsgpack.unpack_limit(cmsgpack.pack(1,$value,3),2)
struct.pack($layout,$number,$number) struct.unpack($layout,string.rep($text,9)) struct.size($layout) struct.pack('sc2',$text,$text)
""".split()] + [
    "local t = {} for a, b in string.gmatch($text, $pattern) do t[#t + 1] = {a, b} end return t",
    "local t = $list table.insert(t, $int, 'x') return t",
    "local t = $list return table.remove(t, $int), t",
    "local t = $list table.sort(t) return t",
    "math.randomseed($int) return math.random(), math.random(100), math.random($int, 50)",
]
LOOPS = [
    "local n = 0 for i = 1, 10000 do for _ in string.gmatch('a,b', '[^,]+') do n = n + 1 end end return n",
    "local t = {} for i = 1, 10000 do t[i] = {i} end return #cjson.decode(cjson.encode(t)), #cmsgpack.unpack(cmsgpack.pack(t))",
    "return select('#', unpack({}, 1, 7000))",
    "return select('#', unpack({}, 1, 9000))",
]


def run(comparison, random):
    for template in CALLS + LOOPS:
        texts = sorted({expand(template, random) for _ in range(CALLS_EACH)})
        commands = [["EVAL", EVALUATE, 0, text] for text in texts]
        for text, ours, theirs in zip(texts, comparison.ours[0].run(*commands), comparison.theirs[0].run(*commands), strict=True):
            assert theirs[:1] == b"$", f"{text} is not Lua"
            comparison.expect(text, [ours], [theirs])


def expand(template, random):
    """Returns the template with a random choice for each $NAME."""
    return re.sub(rf"\$({'|'.join(CHOICES)})", lambda name: expand(random.choice(CHOICES[name[1]]), random), template)
