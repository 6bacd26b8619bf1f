-- Notices and undoes what a call changes in the state of its library (docs/internals/transactions.md#functions). Receives our Rust
-- functions.
--
-- The state is all that the registered functions can reach once the top level has run. Write barriers report each change before it
-- happens, so the work of a call follows from what it writes and not from the size of the library. barriers.rs adds them to the bytecode.
local native = ...

local type, next, select, unpack, pcall, gmatch = type, next, select, unpack, pcall, string.gmatch
local rawget, rawset, rawequal, getfenv, setmetatable = rawget, rawset, rawequal, getfenv, setmetatable
local guarded, views, PROBE, ASSIGNED = native.guarded, native.views, native.probe, native.assigned

-- Most `__newindex` tables that Lua follows for one assignment.
local REDIRECTS_MAX = 100
-- A table does not shrink when its fields are removed. So a library is loaded again when its tables have grown by more fields than this.
local ADDED_FIELDS_MAX = 10000
-- Estimates of Lua's memory, in bytes.
local OBJECT_BYTES, FIELD_BYTES, ELEMENT_BYTES = 64, 40, 16
-- Stands for nil among the saved fields.
local ABSENT = {}

-- The globals of all libraries. Its raw fields are those that the barriers use.
local environment = { [PROBE] = false, [ASSIGNED] = {}, [native.guarded_name] = guarded }
-- The metatables that functions have set, by table. `getmetatable` may hide them.
local metatables = setmetatable({}, { __mode = "kv" })
setmetatable(guarded, { __mode = "k" })

-- The library of the latest call, until its changes are undone.
local current
-- The old values of the fields that this call has written, by table and key.
local saved_fields = {}
-- The tables of the library whose metatable this call has set.
local given_metatables = {}

-- Before `target[key] = value`, the barrier runs `guarded[target][key] = target`. `guarded` has `library_guard` for the tables of a
-- library. It has `redirect_guard` for other tables with a metatable, whose `__newindex` may be a table of the library.
local guard_metatable = {}
local library_guard, redirect_guard = setmetatable({}, guard_metatable), setmetatable({}, guard_metatable)

local function save_field(target, key)
    local saved = saved_fields[target]
    if not saved then
        saved = {}
        saved_fields[target] = saved
    end
    if saved[key] == nil then
        local old = rawget(target, key)
        saved[key] = old == nil and ABSENT or old
    end
end

function guard_metatable.__newindex(_, key, target)
    for _ = 1, REDIRECTS_MAX do
        if guarded[target] == library_guard then
            save_field(target, key)
        end
        local metatable = metatables[target]
        target = metatable and rawget(metatable, "__newindex")
        if type(target) ~= "table" then
            return
        end
    end
end

local state = { environment = environment }

-- Must be called before a function of `table` writes the elements from `first` to `last` of a guarded list.
function state.save_elements(list, first, last)
    if guarded[list] == library_guard then
        for index = first, last do
            save_field(list, index)
        end
    end
end

-- Calls setmetatable for a function, whose first argument is a table. Returns whether that has succeeded.
function state.set_metatable(...)
    local target, metatable = ...
    -- This comes first, because the function may be stopped at any instruction.
    if guarded[target] == library_guard then
        given_metatables[target] = true
    else
        guarded[target] = redirect_guard
    end
    if not pcall(setmetatable, ...) then
        return false
    end
    metatables[target] = metatable
    return true
end

-- Notes a change that cannot be undone. The library is loaded again before its next call.
function state.invalidate()
    if current then
        current.callbacks = nil
    end
end

-- Calls `visit(names, ...)` with the upvalues of a library's function, and sets them to its results.
local function probe(closure, visit)
    environment[PROBE] = visit
    closure()
    environment[PROBE] = false
end

-- Sets a variable of a library to the value that the top level has left in it. Returns the value that it had.
local function reset(variable)
    local old
    probe(variable.closure, function(_, ...)
        local values = { ... }
        old, values[variable.position] = values[variable.position], variable.value
        return unpack(values, 1, select("#", ...))
    end)
    return old
end

-- Guards the tables that `callbacks` can reach. Returns the variables that functions assign, as lists by name. Also returns the
-- memory of the state and of its largest value, in bytes, and the set of all its values.
function state.track(callbacks)
    local variables, is_variable, is_seen, pending, count = {}, {}, {}, {}, 0
    local bytes, value_bytes = 0, 0
    local object

    local function reach(value)
        local kind = type(value)
        if (kind == "table" or kind == "function" or kind == "string") and not is_seen[value] then
            count = count + 1
            is_seen[value], pending[count] = true, value
        end
    end

    -- Several closures may share a variable. To list it once, we store its description in it during the walk, and restore its value afterwards.
    local function visit_upvalues(names, ...)
        local values, length = { ... }, select("#", ...)
        for position = 1, length do
            if not is_variable[values[position]] then
                reach(values[position])
            end
        end
        for position, name in gmatch(names, "(%d+)=(%S+)") do
            position = position + 0
            if not is_variable[values[position]] then
                local variable = { closure = object, position = position, value = values[position] }
                local list = variables[name] or {}
                variables[name], list[#list + 1] = list, variable
                values[position], is_variable[variable] = variable, true
            end
        end
        bytes = bytes + 8 * length
        return unpack(values, 1, length)
    end

    reach(callbacks)
    while count > 0 do
        object, count = pending[count], count - 1
        local kind, size = type(object), OBJECT_BYTES
        if kind == "string" then
            size = size + #object
        elseif kind == "function" then
            if getfenv(object) == environment then
                probe(object, visit_upvalues)
            end
        elseif not views[object] then
            guarded[object], size = library_guard, size + FIELD_BYTES
            local next_index = 1
            for key, value in next, object do
                reach(key)
                reach(value)
                if key == next_index then
                    size, next_index = size + ELEMENT_BYTES, next_index + 1
                else
                    size = size + FIELD_BYTES
                end
            end
        end
        bytes, value_bytes = bytes + size + FIELD_BYTES, size > value_bytes and size or value_bytes
    end
    for variable in next, is_variable do
        reset(variable)
    end
    return variables, bytes, value_bytes, is_seen
end

-- NaN equals NaN, and 0 differs from -0.
local function differs(new, old)
    if type(new) ~= "number" or type(old) ~= "number" then
        return not rawequal(new, old)
    end
    return (new ~= old and (new == new or old == old)) or (new == 0 and 1 / new ~= 1 / old)
end

-- Restores the state of the library that was called last. Returns whether it had changed. If a stop interrupts this function, its
-- next call completes the work.
function state.undo()
    environment[PROBE] = false
    local library = current
    if not library then
        return false
    end
    local has_changed = not library.callbacks
    if next(environment[ASSIGNED]) then
        for name in next, environment[ASSIGNED] do
            for _, variable in next, library.variables[name] or ABSENT do
                has_changed = differs(reset(variable), variable.value) or has_changed
            end
        end
        environment[ASSIGNED] = {}
    end
    if next(given_metatables) then
        for target in next, given_metatables do
            -- The top level cannot set metatables. A protected metatable cannot be removed.
            local metatable = metatables[target]
            has_changed = has_changed or metatable ~= nil
            if not pcall(setmetatable, target, nil) then
                has_changed, library.callbacks = true, nil
            end
            metatables[target] = nil
        end
        given_metatables = {}
    end
    if next(saved_fields) then
        for target, saved in next, saved_fields do
            local added = 0
            for key, old in next, saved do
                if rawequal(old, ABSENT) then
                    old, added = nil, added + 1
                end
                if differs(rawget(target, key), old) then
                    has_changed = true
                    rawset(target, key, old)
                end
            end
            -- A table keeps room for the most fields that one call has added to it.
            local room = library.added_by_table[target] or 0
            if added > room then
                library.added_fields, library.added_by_table[target] = library.added_fields + added - room, added
            end
        end
        if library.added_fields > ADDED_FIELDS_MAX then
            library.callbacks = nil
        end
        saved_fields = {}
    end
    current = nil
    return has_changed
end

-- Begins a call of a function of `library`. The changes of the previous call must have been undone.
function state.begin_call(library)
    current = library
end

return state
