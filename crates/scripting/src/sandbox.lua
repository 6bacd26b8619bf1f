-- Builds what scripts see, once per engine: globals that no script can change. Receives our Rust functions.
local native = ...

local type, error, select, tostring, concat = type, error, select, tostring, table.concat
local getmetatable, setmetatable, tonumber, gsub = getmetatable, setmetatable, tonumber, string.gsub
local raw_pcall, raw_xpcall, raw_next = pcall, xpcall, next
local resume, raw_collectgarbage, unpack_all = coroutine.resume, collectgarbage, unpack
local caught, compile, record_error, is_stopped = native.caught, native.compile, native.record_error, native.is_stopped
local views, wrap_to_int = native.views, native.to_int
local poll, is_lua, note_limit = native.poll, native.is_lua, native.note_limit
local rawget, rawset, create, wrap = rawget, rawset, coroutine.create, coroutine.wrap
-- The tables whose changes `library_state` has to know before they happen.
local guarded, library_state = native.guarded, native.library_state
local save_elements = library_state.save_elements

local function refuse_write()
    error("Attempt to modify a readonly table", 2)
end

-- An empty table that reads like `contents`. Each function that writes past metatables (rawset, table.insert) must refuse it.
local function readonly(contents)
    local view = setmetatable({}, { __index = contents, __newindex = refuse_write, __metatable = false })
    views[view] = contents
    return view
end

-- Raises the error that `action`, a function of Lua called `name`, has for these arguments, at the location of the script's call.
local function refuse_arguments(name, action, ...)
    local _, problem = raw_pcall(action, ...)
    error(gsub(problem, "'%?'", "'" .. name .. "'"), 3)
end

-- Returns the 32-bit integer that Lua's functions make of an argument, or nil if it is no number. Ranges are checked on this
-- integer, and only this integer is passed on.
local function to_int(value)
    value = tonumber(value)
    if value and not (value > -2^31 and value < 2^31 and value % 1 == 0) then
        return wrap_to_int(value)
    end
    return value
end

local function copy(source)
    local target = {}
    for name, value in pairs(source) do
        target[name] = value
    end
    return target
end

-- Each function that catches an error for a script must pass it to `caught`, which raises those that scripts cannot catch.

-- As in Redis 7, pcall gives the text of an error that is a table with `err`.
local function pcall_results(ok, ...)
    if ok then
        return true, ...
    end
    local problem = caught((...))
    if type(problem) == "table" then
        local line = problem.err
        if type(line) == "string" or type(line) == "number" then
            problem = line
        end
    end
    return false, problem
end

local function protected_results(ok, ...)
    if ok then
        return true, ...
    end
    return false, caught((...))
end

local globals = native.raw_access
for _, name in ipairs({
    "assert", "error", "gcinfo", "getmetatable", "ipairs", "rawequal", "select",
    "setmetatable", "tonumber", "tostring", "type", "_VERSION",
}) do
    globals[name] = _G[name]
end

-- A view is empty itself.
function globals.next(...)
    local source, key = ...
    if type(source) ~= "table" then
        refuse_arguments("next", raw_next, ...)
    end
    return raw_next(views[source] or source, key)
end

function globals.pcall(...)
    return pcall_results(raw_pcall(...))
end

function globals.xpcall(...)
    if select("#", ...) < 2 then
        refuse_arguments("xpcall", raw_xpcall, ...)
    end
    local action, handler = ...
    return protected_results(raw_xpcall(action, function(problem)
        -- A script that is stopped gets here within the hook, where nothing could stop its handler.
        if is_stopped() then
            return problem
        end
        return handler(caught(problem))
    end))
end

-- Lua 5.1 counts the results in 32 bits, which overflow (CVE-2025-46817).
function globals.unpack(...)
    local list, first, last = ...
    if type(list) ~= "table" then
        refuse_arguments("unpack", unpack_all, ...)
    end
    if first == nil and last == nil and #list < 8000 then
        return unpack_all(list)
    end
    local has_last = last ~= nil
    first, last = first == nil and 1 or to_int(first), last == nil and #list or to_int(last)
    if not (first and last) then
        refuse_arguments("unpack", unpack_all, ...)
    end
    -- The stack holds 8,000 values, two or three of which are the arguments.
    if last - first >= (has_last and 7997 or 7998) then
        error("too many results to unpack", 2)
    end
    if not has_last then
        return unpack_all(list, first)
    end
    return unpack_all(list, first, last)
end

globals.loadstring = compile

function globals.load(read, name)
    if type(read) ~= "function" then
        local found = read == nil and "nil" or type(read)
        error("bad argument #1 to 'load' (function expected, got " .. found .. ")", 2)
    end
    local pieces = {}
    while true do
        local ok, piece = globals.pcall(read)
        if not ok then
            return nil, piece
        end
        if piece == nil or piece == "" then
            return compile(concat(pieces), name or "=(load)")
        end
        if type(piece) ~= "string" then
            return nil, "reader function must return a string"
        end
        pieces[#pieces + 1] = piece
    end
end

-- The settings of the collector outlive a script, so it can only ask and collect. Only collector.rs may run the collector.
local ignored_options = { stop = 0, restart = 0, setpause = 200, setstepmul = 200 }
function globals.collectgarbage(option)
    poll()
    if option == nil or option == "collect" then
        native.collect()
        return 0
    elseif option == "step" then
        return native.collect_step()
    elseif option == "count" then
        return raw_collectgarbage("count")
    end
    if not ignored_options[option] then
        error("bad argument #1 to 'collectgarbage' (invalid option '" .. tostring(option) .. "')", 2)
    end
    return ignored_options[option]
end

-- Each coroutine counts its instructions by itself, so many short ones would never reach the hook.
local function resume_results(...)
    poll()
    return protected_results(...)
end

local coroutines = copy(coroutine)
function coroutines.resume(...)
    if type((...)) ~= "thread" then
        refuse_arguments("resume", resume, ...)
    end
    poll()
    return resume_results(resume(...))
end

-- Yields what `thread` has yielded and resumes it, until it ends.
local function relay(thread, ok, ...)
    if not ok then
        error((...), 0)
    end
    if coroutines.status(thread) == "dead" then
        return ...
    end
    return relay(thread, coroutines.resume(thread, coroutines.yield(...)))
end

-- Lua's own wrap adds the caller's location to an error, which would disguise a lack of memory. So the body runs under our resume.
function coroutines.wrap(body)
    if type(body) ~= "function" or not is_lua(body) then
        refuse_arguments("wrap", create, body)
    end
    local thread = create(body)
    return wrap(function(...)
        return relay(thread, coroutines.resume(thread, ...))
    end)
end

local maths = copy(math)
maths.random, maths.randomseed = native.random, native.randomseed

-- Methods of strings come from the real table, which scripts cannot reach.
local strings = getmetatable("")
strings.__index = copy(string)
for name, search in pairs(native.patterns) do
    strings.__index[name] = search
end

globals.coroutine = readonly(coroutines)
globals.math = readonly(maths)
globals.string = readonly(strings.__index)
strings.__metatable = readonly({ __index = globals.string })

-- Most elements that insert and remove shift in C, where nothing can stop them. A table with 31 elements can have a length of 2^30.
local SHIFTED_IN_C_MAX = 100

-- Sets each element from `first` to `last` to the one that follows it in the direction of `step`.
local function shift(list, first, last, step)
    if getmetatable(list) == nil then
        for index = first, last, step do
            list[index] = list[index + step]
        end
    else
        for index = first, last, step do
            rawset(list, index, rawget(list, index + step))
        end
    end
end

local tables = copy(table)
local insert, remove = table.insert, table.remove
function tables.insert(...)
    local count, list, position, value = select("#", ...), ...
    if type(list) ~= "table" then
        refuse_arguments("insert", insert, ...)
    end
    if views[list] then
        error("Attempt to modify a readonly table", 0)
    end
    if count == 2 then
        if guarded[list] then
            save_elements(list, #list + 1, #list + 1)
        end
        return insert(...)
    end
    position = to_int(position)
    if count ~= 3 or not position then
        refuse_arguments("insert", insert, ...)
    end
    if position < -1000 then
        note_limit()
        error("bad argument #2 to 'insert' (position out of bounds)", 2)
    end
    if guarded[list] then
        save_elements(list, position, position > #list and position or #list + 1)
    end
    if #list - position <= SHIFTED_IN_C_MAX then
        return insert(list, position, value)
    end
    shift(list, #list + 1, position + 1, -1)
    rawset(list, position, value)
end

function tables.remove(...)
    local list, position = ...
    position = type(list) == "table" and (position == nil and #list or to_int(position))
    if not position then
        refuse_arguments("remove", remove, ...)
    end
    local length = #list
    if position >= 1 and guarded[list] then
        save_elements(list, position, length)
    end
    if position < 1 or length - position <= SHIFTED_IN_C_MAX then
        return remove(list, position)
    end
    local removed = rawget(list, position)
    shift(list, position, length - 1, 1)
    rawset(list, length, nil)
    return removed
end

-- A loop in C reaches the hook only if its callback is written in Lua.
local function interruptible(callback)
    return is_lua(callback) and callback or function(a, b)
        return callback(a, b)
    end
end

for _, name in ipairs({ "foreach", "foreachi" }) do
    local iterate = table[name]
    tables[name] = function(...)
        local list, visit = ...
        if type(list) ~= "table" or type(visit) ~= "function" then
            refuse_arguments(name, iterate, ...)
        end
        return iterate(list, interruptible(visit))
    end
end

local sort = table.sort
local function is_less(a, b)
    return a < b
end
function tables.sort(...)
    local list, is_before = ...
    if type(list) ~= "table" or (is_before ~= nil and type(is_before) ~= "function") then
        refuse_arguments("sort", sort, ...)
    end
    if guarded[list] then
        -- With an invalid order function, Lua 5.1 also writes the elements before and after the list.
        save_elements(list, 0, #list + 1)
    end
    if is_before ~= nil then
        return sort(list, interruptible(is_before))
    end
    local ok, problem = raw_pcall(sort, list, is_less)
    if not ok then
        -- The script sees the error without our location in it.
        error(type(problem) == "string" and problem:gsub("^sandbox:%d+: ", "") or problem, 0)
    end
end

globals.table = readonly(tables)
globals.os = readonly({ clock = os.clock })
for name, contents in pairs(native.libraries) do
    globals[name] = readonly(contents)
end
globals.server = globals.redis
globals._G = readonly(globals)

local strict = {
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}
setmetatable(globals, strict)

-- Stays empty, so that each assignment to a global is refused.
local environment = setmetatable({}, { __index = globals, __newindex = refuse_write, __metatable = false })

local scripts = {}

-- Each thread runs the code of a library for itself. That code sees only `loading_globals`, so it always registers the same functions.
local next = next
local library_metatable = { __newindex = refuse_write, __metatable = false }
setmetatable(library_state.environment, library_metatable)
-- While that code runs: the callbacks by name, and during FUNCTION LOAD the list that `add_functions` in Rust reads.
local callbacks, registered

local function require_that(condition, problem)
    if not condition then
        error(problem, 0)
    end
end

local function is_text(value)
    return type(value) == "string" or type(value) == "number"
end

local function read_named_arguments(named)
    require_that(type(named) == "table", "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).")
    local name, callback, description, flags
    for key, value in next, named do
        require_that(is_text(key), "named argument key given to redis.register_function is not a string")
        key = tostring(key):lower()
        if key == "function_name" then
            require_that(is_text(value), "function_name argument given to redis.register_function must be a string")
            name = value
        elseif key == "callback" then
            require_that(type(value) == "function", "callback argument given to redis.register_function must be a function")
            callback = value
        elseif key == "description" then
            require_that(is_text(value), "description argument given to redis.register_function must be a string")
            description = value
        else
            require_that(key == "flags", "unknown argument given to redis.register_function")
            require_that(type(value) == "table", "flags argument to redis.register_function must be a table representing function flags")
            flags = value
        end
    end
    require_that(name, "redis.register_function must get a function name argument")
    require_that(callback, "redis.register_function must get a callback argument")
    return name, callback, description, flags
end

local function join_flags(flags)
    local count = 0
    while flags[count + 1] ~= nil do
        count = count + 1
        require_that(type(flags[count]) == "string" and flags[count]:find("^[%a-]+$"), "unknown flag given")
    end
    return concat(flags, ",", 1, count):lower()
end

local loading_api = {}
for _, name in ipairs({ "LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING", "REDIS_VERSION", "REDIS_VERSION_NUM" }) do
    loading_api[name] = globals.redis[name]
end

function loading_api.log(...)
    -- The code of a library would log on each thread.
    if not callbacks then
        globals.redis.log(...)
    end
end

function loading_api.register_function(...)
    require_that(callbacks, "redis.register_function can only be called on FUNCTION LOAD command")
    local count, name, callback = select("#", ...), ...
    local description, flags
    if count == 1 then
        name, callback, description, flags = read_named_arguments(name)
    end
    if registered then
        require_that(count == 1 or count == 2, "wrong number of arguments to redis.register_function")
        require_that(is_text(name), "first argument to redis.register_function must be a string")
        require_that(type(callback) == "function", "second argument to redis.register_function must be a function")
        require_that(not callbacks[name .. ""], "Function already exists in the library")
        registered[#registered + 1] = { name = name, description = description, flags = join_flags(flags or {}) }
    end
    callbacks[name .. ""] = callback
end

local loading_view = readonly(setmetatable(loading_api, strict))
local loading_globals = setmetatable({ redis = loading_view, server = loading_view }, strict)

-- An iterator of gmatch keeps its position where no barrier sees it. So a call must not use one that the top level has made.
local gmatch = strings.__index.gmatch
local function loading_gmatch(...)
    local iterator = gmatch(...)
    return not callbacks and iterator or function()
        library_state.invalidate()
        return iterator()
    end
end

-- Replaces setmetatable while a function runs.
local function guarded_setmetatable(...)
    local target = ...
    if type(target) ~= "table" or not library_state.set_metatable(...) then
        refuse_arguments("setmetatable", setmetatable, ...)
    end
    return target
end

-- Sets what the code of a library sees while it runs. Without arguments, it sets what functions and scripts see.
local function set_loading(by_name, list)
    -- `callbacks` is set first and cleared last, so that it shows whether a stop has left anything behind.
    callbacks = by_name or callbacks
    local iterate = by_name and loading_gmatch or gmatch
    strings.__index.gmatch, strings.__index.gfind = iterate, iterate
    library_metatable.__index = by_name and loading_globals or globals
    registered = list
    callbacks = by_name
end

-- Runs the code of a library. Returns true and its callbacks by name, or false and an error. `list` gets the details of its functions.
local function run_top_level(library, list)
    local by_name = {}
    set_loading(by_name, list)
    local ok, problem = raw_xpcall(library.chunk, record_error)
    set_loading()
    return ok, ok and by_name or problem
end

-- A call of a library whose values are all smaller than this many bytes needs no shorter poll interval.
local SMALL_VALUE_BYTES_MAX = 65536

-- Calls the function `name` of a library, whose code runs before the first call. For an empty name it returns the list of its functions.
local function run_library(library, keys, args, name, refuses_changes)
    globals.KEYS, globals.ARGV, globals.setmetatable = nil, nil, guarded_setmetatable
    library_state.undo()
    if name == "" then
        local list = {}
        local ok, problem = run_top_level(library, list)
        return ok, ok and list or problem
    end
    if not library.callbacks then
        native.begin_load()
        local ok, by_name = run_top_level(library)
        if not ok then
            return false, by_name
        end
        local variables, bytes, value_bytes, values = library_state.track(by_name)
        -- `values` keeps them alive, so that a table which a call makes weak loses no field.
        library.values, library.added_fields, library.added_by_table = values, 0, {}
        library.variables, library.value_bytes = variables, math.max(value_bytes, library.value_bytes)
        library.callbacks = by_name
        native.end_load(bytes)
    end
    if library.value_bytes > SMALL_VALUE_BYTES_MAX then
        native.expect_value(library.value_bytes)
    end
    local callback = library.callbacks[name]
    library_state.begin_call(library)
    local ok, value = raw_xpcall(function()
        return callback(keys, args)
    end, record_error)
    -- Redis also keeps the changes of a call that fails. Accepted changes are undone later, because the reply may contain them.
    if refuses_changes and library_state.undo() then
        native.abort_on_mutation()
    end
    return ok, value
end

-- A function in Rust cannot take 8,000 arguments. So `redis.call` and the like have a second version in Lua, which passes a long
-- command as a list. That version is slower, and its errors have no line number in `return redis.call(...)`, which is a tail call.
local STACK_ARGUMENTS_MAX = 1000
local api, short_calls, long_calls = native.libraries.redis, {}, {}
for name, call_with_list in next, native.list_functions do
    local call = api[name]
    short_calls[name], long_calls[name] = call, function(...)
        local count = select("#", ...)
        if count <= STACK_ARGUMENTS_MAX then
            return call(...)
        end
        return call_with_list({ ... }, count)
    end
end

-- Whether the globals are already set for the common case: a script, not a function, that uses `short_calls`. Those are the
-- versions of `redis.call` and the like that take their arguments on Lua's stack.
local is_set_for_script = false

local function run(index, takes_long_commands, keys, args, function_name, refuses_changes)
    if takes_long_commands or function_name or not (index and is_set_for_script) then
        is_set_for_script = false
        local calls = takes_long_commands and long_calls or short_calls
        api.call, api.pcall, api.acl_check_cmd = calls.call, calls.pcall, calls.acl_check_cmd
        -- The code of a library may have been stopped.
        if callbacks then
            set_loading()
        end
        if function_name then
            return run_library(scripts[index], keys, args, function_name, refuses_changes)
        end
        if not index then
            library_state.undo()
        end
        globals.setmetatable = setmetatable
        is_set_for_script = not takes_long_commands
    end
    globals.KEYS, globals.ARGV = keys, args
    local ok, value = raw_xpcall(scripts[index], record_error)
    globals.KEYS, globals.ARGV = false, false
    return ok, value
end

return environment, scripts, run
