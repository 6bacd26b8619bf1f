-- After "=" the input is a script. Any other first byte chooses a library function, whose arguments follow, separated by "|".
local input = ARGV[1]
if input:sub(1, 1) == "=" then
    return assert(loadstring(input:sub(2)))()
end

local functions = {
    string.find, string.match, string.gsub, string.rep, string.format, string.sub, string.byte, string.char,
    table.concat, table.insert, table.remove, table.sort, unpack, select, tonumber, error, rawget, rawset, pairs, pcall, xpcall,
    math.random, math.randomseed, bit.tohex, bit.rol, bit.band, struct.pack, struct.unpack, struct.size,
    cjson.decode, cjson.encode, cjson.encode_sparse_array, cjson.encode_number_precision, cjson.encode_invalid_numbers,
    cmsgpack.pack, cmsgpack.unpack, cmsgpack.unpack_one, cmsgpack.unpack_limit,
    redis.call, redis.pcall, redis.log, redis.sha1hex, redis.error_reply, redis.setresp,
    function(...) for _ in string.gmatch(...) do end end,
}
local values = { 0, -1, 2^31 - 1, 2^31, -2^31, 2^32 + 1, 2^63, -2^63, 1 / 0, 0 / 0, 8000, {}, { 3, 1, 2 }, _G, error, tostring }

-- The first byte of an argument says what the others are: a string, MessagePack, or nothing.
local args, count = {}, 0
for kind, text in input:sub(2):gmatch("([^|])([^|]*)") do
    count = count + 1
    if kind == "s" then
        args[count] = text
    elseif kind == "m" then
        args[count] = cmsgpack.unpack(text)
    else
        args[count] = values[kind:byte() % (#values + 1)]
    end
end
local results = { functions[input:byte() % #functions + 1](unpack(args, 1, count)) }
return { results, cmsgpack.pack(results), pcall(cjson.encode, results) }
