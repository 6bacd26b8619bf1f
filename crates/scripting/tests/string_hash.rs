//! Lua is built with the hash of `c/string_hash.h`.

mod support;

use support::evaluate;

/// If all keys of a table collide, `pairs` lists them in an order that does not depend on their bytes.
#[test]
fn every_byte_of_a_string_changes_its_hash() {
    let script = "
        local function order(len, position, first_byte)
            local keys, numbers = {}, {}
            for number = 1, 32 do
                keys[('x'):rep(position - 1) .. string.char(first_byte + number) .. ('x'):rep(len - position)] = number
            end
            for _, number in pairs(keys) do numbers[#numbers + 1] = number end
            return table.concat(numbers, ' ')
        end
        for _, len in ipairs({32, 33, 63, 64, 65, 250}) do
            for position = 1, len do
                if order(len, position, 0) == order(len, position, 101) then
                    return 'byte ' .. position .. ' of ' .. len .. ' is not hashed'
                end
            end
        end
        return 1";
    assert_eq!(evaluate(script.as_bytes()), ":1\\r\\n");
}

#[test]
fn a_long_string_that_is_created_again_survives_a_collection_that_is_under_way() {
    let script = "
        local function text(number) return ('x'):rep(40) .. number end
        for steps = 1, 300 do
            collectgarbage()
            for number = 1, 200 do text(number) end
            for _ = 1, steps do collectgarbage('step') end
            local kept = {}
            for number = 1, 200 do kept[text(number)] = number end
            repeat until collectgarbage('step')
            for number = 1, 200 do assert(kept[text(number)] == number) end
        end
        return 1";
    assert_eq!(evaluate(script.as_bytes()), ":1\\r\\n");
}
