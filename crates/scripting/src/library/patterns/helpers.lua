-- The parts of gmatch and gsub that keep or index Lua values. Receives the function that finds the next match.
local next_match = ...

-- Returns the iterator of gmatch. As upvalues, the text and the pattern need no handles in Rust.
local function iterator(text, pattern)
    local start = 0
    local function advance(next_start, ...)
        start = next_start
        return ...
    end
    return function()
        return advance(next_match(text, pattern, start))
    end
end

local function index(fields, name)
    return fields[name]
end

return iterator, index
