//! Scripts that run too long, try to leave the sandbox, or try to keep state for the next script.

mod support;

use annulet_resp::{Args, Reply, Version};
use annulet_scripting::{Engine, EngineOptions, Host, Script};
use support::{Keys, evaluate, evaluate_on};

/// Stops a script after this many checks.
struct StopAfter(u32);

impl Host for StopAfter {
    fn call(&mut self, _: Args<'_>, reply: &mut Reply<'_>) {
        reply.ok();
    }

    fn must_stop(&mut self) -> Option<&'static str> {
        self.0 = self.0.saturating_sub(1);
        (self.0 == 0).then_some("Script killed by user with SCRIPT KILL...")
    }
}

fn engine(memory_bytes_max: usize) -> Engine {
    let options = EngineOptions { memory_bytes_max, ..EngineOptions::default() };
    Engine::new(options).expect("an engine")
}

#[test]
fn a_script_that_resists_is_stopped_and_the_next_one_runs() {
    let mut engine = engine(64 << 20);
    for script in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(function() while true do end end, function() while true do end end) end",
        "coroutine.wrap(function() while true do end end)()",
        "while true do pcall(coroutine.wrap(function() while true do end end)) end",
        "while true do pcall(redis.call, 'ping') end",
        "while true do local c = coroutine.create(function() while true do end end) coroutine.resume(c) end",
        "local function f() return f() end f()",
        "local function f() while true do end end pcall(coroutine.wrap(f)) while true do pcall(f) end",
        "load(function() return ' ' end)",
        "return string.rep('a', 60000):find(string.rep('a*', 30) .. 'b')",
        "return string.rep('a', 30):find(string.rep('a?', 30) .. string.rep('a', 31))",
        "while true do pcall(string.find, string.rep('a', 60000), string.rep('a*', 30) .. 'b') end",
        "return string.rep('a', 1e7):find('^(a*)%1b')",
        "return string.rep('a', 1e6):find('[' .. string.rep('b', 1e6) .. ']*c')",
        "local t = {} for i = 1, 30 do t = {t, t} end return cjson.encode(t)",
    ] {
        let reply = evaluate_on(&mut engine, &mut StopAfter(20), script.as_bytes(), Version::Resp2);
        let expected = "-ERR Script killed by user with SCRIPT KILL... script: ";
        assert!(reply.starts_with(expected), "{script}: {reply}");
        let next = evaluate_on(&mut engine, &mut StopAfter(0), b"return 1", Version::Resp2);
        assert_eq!(next, ":1\\r\\n");
    }
}

#[test]
fn a_script_that_takes_too_much_memory_fails_and_the_next_one_runs() {
    let mut engine = engine(1 << 20);
    for script in [
        "local t = {} while true do t[#t + 1] = {} end",
        "return #string.rep('x', 1e9)",
        "local s = 'x' while true do s = s .. s end",
        "local t = {} while true do pcall(function() t[#t + 1] = string.rep('x', 1e5) .. #t end) if #t < 0 then break end end",
        "local t = {} for i = 1, 1e6 do t[i] = 'some text' end return cjson.encode(t)",
        "cjson.encode_sparse_array(false, 0) return cjson.encode({[2e9] = 1})",
        "return redis.call('set', 'k', string.rep('x', 1e7))",
        "local t = {'x'} for i = 1, 40 do t = {t, t} end return cjson.encode(t)",
        "local t = 1 for i = 1, 9 do t = {t, t, t, t, t, t, t, t, t, t} end return cmsgpack.pack(t)",
        "local s, t = string.rep('x', 1e5), {} for i = 1, 5000 do t[i] = s end return cmsgpack.pack(unpack(t))",
        "local s, t = string.rep('x', 1e5), {} for i = 1, 5000 do t[i] = s end return struct.pack(string.rep('s', 5000), unpack(t))",
        "return string.rep('x', 1e5):gsub('.*', string.rep('%0', 1e5))",
    ] {
        let reply =
            evaluate_on(&mut engine, &mut StopAfter(u32::MAX), script.as_bytes(), Version::Resp2);
        assert!(reply.starts_with("-ERR not enough memory"), "{script}: {reply}");
        let next = evaluate_on(&mut engine, &mut StopAfter(0), b"return ARGV[1]", Version::Resp2);
        assert_eq!(next, "$2\\r\\na1\\r\\n");
    }
    assert!(engine.used_bytes() < 2 << 20, "{} bytes are left", engine.used_bytes());
}

#[test]
fn decoded_values_count_against_the_limit() {
    for script in [
        // 16,384 empty tables, each from one byte of MessagePack or three of JSON.
        "return #cmsgpack.unpack('\\220\\64\\0' .. string.rep('\\144', 16384))",
        "return #cjson.decode('[' .. string.rep('[],', 16383) .. '[]]')",
    ] {
        // A new engine has no garbage, whose collection would make room for the script.
        let reply = run_on(&mut engine(1 << 20), script);
        assert!(reply.starts_with("-ERR not enough memory"), "{script}: {reply}");
    }
}

#[test]
fn long_scripts_leave_memory_for_others() {
    let mut engine = engine(32 << 20);
    for number in 0..20 {
        let script = format!("return #{{{number}, {}}}", "7, ".repeat(300_000));
        let reply =
            evaluate_on(&mut engine, &mut StopAfter(u32::MAX), script.as_bytes(), Version::Resp2);
        assert_eq!(reply, ":300001\\r\\n", "script {number}");
    }
    assert!(engine.used_bytes() < 16 << 20, "{} bytes", engine.used_bytes());
}

#[test]
fn a_long_text_is_searched_in_one_pass() {
    let script = "return string.rep('a', 2e6):find(string.rep('a', 1e6) .. 'b', 1, true) or 'none'";
    assert_eq!(evaluate(script.as_bytes()), "$4\\r\\nnone\\r\\n");
}

#[test]
fn a_reply_that_grows_without_end_is_refused() {
    let options = EngineOptions { reply_bytes_max: 1 << 20, ..EngineOptions::default() };
    let mut engine = Engine::new(options).expect("an engine");
    let mut run = |script: &str| {
        evaluate_on(&mut engine, &mut Keys::default(), script.as_bytes(), Version::Resp3)
    };
    let doubled = "local t = {1} for i = 1, 60 do t = {t, t} end return t";
    assert_eq!(run(doubled), "-ERR the reply of the script is too long\\r\\n");
    assert!(run("local t = {} t[1] = t return t").ends_with("-ERR reached lua stack limit\\r\\n"));
    assert!(run("local t = {} t.map = {t} return t").starts_with("-ERR "));
}

#[test]
fn nothing_is_left_for_the_next_script() {
    let mut engine = engine(64 << 20);
    let mut run = |script: &str| {
        evaluate_on(&mut engine, &mut Keys::default(), script.as_bytes(), Version::Resp2)
    };
    for attempt in [
        "x = 1",
        "_G.x = 1",
        "rawset(_G, 'x', 1)",
        "setmetatable(_G, {__index = function() return 1 end})",
        "redis.call = nil",
        "string.upper = nil",
        "table.insert(cjson, 1)",
        "getmetatable('').__index = nil",
        "getmetatable('').__index.upper = nil",
        "getmetatable(redis).__index = nil",
        "pcall = nil",
        "select(2, pairs(redis)).call = nil",
        "rawset(rawget(_G, 'cjson'), 1, 1)",
        "KEYS.x = 1",
        "math.randomseed(1)",
        "redis.setresp(3)",
        "cjson.encode_max_depth(1)",
        "collectgarbage('stop')",
        "coroutine.wrap(function() coroutine.yield() end)()",
    ] {
        run(attempt);
        let check = "return {pcall(function() return x end), KEYS.x or 'none', ('a'):upper(), cjson[1] or 'none',
            redis.call('get', 'none'), cjson.encode({{}}), type(redis.call)}";
        let expected = "*7\\r\\n$-1\\r\\n$4\\r\\nnone\\r\\n$1\\r\\nA\\r\\n$4\\r\\nnone\\r\\n$-1\\r\\n$4\\r\\n[{}]\\r\\n$8\\r\\nfunction\\r\\n";
        assert_eq!(run(check), expected, "after {attempt}");
    }
}

#[test]
fn there_is_no_way_out_of_the_sandbox() {
    for name in [
        "io", "debug", "package", "require", "module", "dofile", "loadfile", "print", "newproxy",
        "getfenv", "setfenv", "jit", "ffi", "arg",
    ] {
        let reply = evaluate(format!("return {name}").as_bytes());
        assert!(reply.contains("nonexistent global variable"), "{name}: {reply}");
    }
    for script in [
        "return os.execute or os.exit or os.getenv or os.remove or false",
        "return loadstring(string.dump(function() return 1 end)) or false",
        "return load(coroutine.wrap(function() coroutine.yield(string.dump(function() end)) end)) or false",
    ] {
        assert_eq!(evaluate(script.as_bytes()), "$-1\\r\\n", "{script}");
    }
}

#[test]
fn ranges_and_counts_that_overflow_are_refused() {
    for script in [
        "local x = unpack({}, 0, 2147483647)",
        "local x = unpack({}, -2147483648, 2147483647)",
        "return unpack({}, 2^31, 2^31 - 1)",
        "return unpack({}, '2147483648', -2^31 - 1)",
        "table.insert({}, 2^31 + 5, 1)",
        "table.insert({}, '-2147483648', 1)",
        "return string.rep('x', 300000):find(string.rep('x?', 300000))",
        "table.insert({}, -2147483648, 1)",
        "return string.rep('x', 2^31 - 1)",
        "local x = {string.byte(string.rep('x', 10000), 1, -1)}",
        "return struct.pack('i2147483648', 1)",
        "return bit.tohex(1, -2147483648):foo()",
        "return cmsgpack.unpack(string.rep('\\129', 100000))",
        "return cjson.decode(string.rep('{\"a\":', 100000))",
    ] {
        let reply = evaluate(script.as_bytes());
        assert!(reply.starts_with("-ERR "), "{script}: {reply}");
    }
}

#[test]
fn a_long_script_is_refused_before_it_is_compiled() {
    assert!(Script::new(&vec![b' '; (4 << 20) + 1]).is_err());
    let reply = evaluate(b"return loadstring('return [' .. string.rep('=', 5e6) .. '[') or false");
    assert!(reply.starts_with("-ERR The text to load is longer"), "{reply}");
}

#[test]
fn a_command_takes_as_many_arguments_as_lua_unpacks() {
    for (call, expected) in [
        ("#redis.call('mget', unpack(t))", ":7999"),
        ("#redis.pcall('mget', 1, 2, 3, unpack(t, 2))", ":8001"),
        ("#select(2, pcall(redis.call, 'mget', unpack(t)))", ":7999"),
        ("redis.acl_check_cmd('get', unpack(t))", ":1"),
        ("redis.pcall('mget', nil, unpack(t))", "-ERR Lua redis lib command arguments must be"),
        ("#{unpack(t, 1)}", "-ERR user_script:1: too many results to unpack"),
    ] {
        let script =
            format!("local t = {{}} for i = 1, 7999 do t[i] = 'key' .. i end return {call}");
        let reply = evaluate(script.as_bytes());
        assert!(reply.starts_with(expected), "{call}: {reply}");
    }
}

fn run_on(engine: &mut Engine, script: &str) -> String {
    evaluate_on(engine, &mut Keys::default(), script.as_bytes(), Version::Resp2)
}

#[test]
fn iterators_and_caught_errors_do_not_use_up_handles() {
    for step in ["('a,b'):gmatch('%a')", "pcall(string.gsub, 'a', 'a', error)"] {
        // A large heap makes collections rare.
        let script = format!(
            "local large, t = ('x'):rep(2e7), {{}} collectgarbage() for i = 1, 9000 do t[i] = {step} end return cjson.decode('[7]')"
        );
        assert_eq!(evaluate(script.as_bytes()), "*1\\r\\n:7\\r\\n", "{step}");
    }
}

#[test]
fn replies_of_commands_and_unfinished_strings_count_against_the_limit() {
    let mut engine = engine(8 << 20);
    for script in [
        "local keys, t = {}, {} for i = 1, 5000 do keys[i], t[i] = 1, 1 end
         for i = 1, 200 do t[i] = redis.call('mget', unpack(keys)) end",
        "local s = ('x'):rep(1e6)
         local function f(n) ('ab'):gsub('.', function(c) return c == 'a' and s or n > 0 and f(n - 1) end) end f(20)",
    ] {
        let reply = run_on(&mut engine, script);
        assert!(reply.starts_with("-ERR not enough memory"), "{script}: {reply}");
    }
    assert_eq!(run_on(&mut engine, "return #('x'):rep(7e6)"), ":7000000\\r\\n");
}

#[test]
fn garbage_does_not_end_a_script_that_holds_more_than_half_of_its_limit() {
    let script = "local kept = ('x'):rep(5e6) for i = 1, 2e5 do local t = {i} end return 1";
    assert_eq!(run_on(&mut engine(8 << 20), script), ":1\\r\\n");
}

#[test]
fn an_engine_keeps_a_few_megabytes_between_scripts() {
    let mut engine = engine(128 << 20);
    let texts = (0..200).map(|number| format!("return #'{}'", "x".repeat(40_000 + number)));
    let wasteful = [
        "local s = ('x'):rep(2e7) return #(s .. s)",
        "local t = {} for i = 1, 1e5 do t[i] = {i} end",
        "('a'):gsub('a', function() error({('x'):rep(2e7)}) end)",
    ];
    for (number, script) in texts.chain(wasteful.map(String::from)).enumerate() {
        run_on(&mut engine, &script);
        assert!(engine.used_bytes() < 7 << 20, "{} bytes after {number}", engine.used_bytes());
    }
    assert!(engine.scripts_len() > 50);
}

#[test]
fn the_deepest_recursions_fit_the_stack_of_a_thread_together() {
    for innermost in [
        "cjson.encode(cjson.decode(('{\"a\":'):rep(1000) .. 1 .. ('}'):rep(1000)))",
        "cjson.encode(cjson.decode(('['):rep(1000) .. (']'):rep(1000)))",
        "cmsgpack.unpack(('\\129\\1'):rep(2000))",
        "('a'):find(('a*'):rep(2000))",
        "loadstring(('('):rep(2000))",
    ] {
        let script = format!(
            "local n = 0 local function f() n = n + 1 if n % 30 == 0 then pcall(function() return {innermost} end) end
             string.gsub('a', 'a', f) end f()"
        );
        let reply = evaluate(script.as_bytes());
        assert!(reply.contains("stack overflow"), "{innermost}: {reply}");
    }
}

/// Has a seed for `math.random`, and keeps the length of the last message of `redis.log`.
struct SeededHost {
    seed: u64,
    logged_bytes: usize,
}

impl Host for SeededHost {
    fn call(&mut self, _: Args<'_>, reply: &mut Reply<'_>) {
        reply.ok();
    }

    fn random_seed(&mut self) -> u64 {
        self.seed
    }

    fn log(&mut self, _: annulet_scripting::LogLevel, message: &[u8]) {
        self.logged_bytes = message.len();
    }
}

#[test]
fn random_numbers_depend_on_the_seed_of_the_host_alone() {
    let mut engine = engine(8 << 20);
    let [first, other, again] = [1, 2, 1].map(|seed| {
        let mut host = SeededHost { seed, logged_bytes: 0 };
        evaluate_on(&mut engine, &mut host, b"return math.random(2e9)", Version::Resp2)
    });
    assert!(first == again && first != other, "{first} {other} {again}");
}

#[test]
fn a_message_for_the_log_is_cut_off() {
    let mut host = SeededHost { seed: 0, logged_bytes: 0 };
    let script = b"local s = ('x'):rep(1000) redis.log(0, s, s, s)";
    evaluate_on(&mut engine(8 << 20), &mut host, script, Version::Resp2);
    assert_eq!(host.logged_bytes, 1024);
}

#[test]
fn a_command_is_told_that_its_reply_must_fit_the_memory_limit() {
    struct LargeReplyHost;
    impl Host for LargeReplyHost {
        fn call(&mut self, _: Args<'_>, reply: &mut Reply<'_>) {
            let fits = reply.check_room(9 << 20).is_ok();
            reply.integer(fits.into());
        }
    }
    let script = b"return redis.call('get', 'k')";
    let reply = evaluate_on(&mut engine(8 << 20), &mut LargeReplyHost, script, Version::Resp2);
    assert_eq!(reply, ":0\\r\\n");
}

/// Calls of functions in Rust that allocate in Lua.
const ALLOCATING_CALLS: [&str; 5] = [
    "redis.call('mget', 'long', i)",
    "cjson.decode(json)",
    "cmsgpack.unpack(packed)",
    "struct.pack('sI', long, i)",
    "(i .. long):gsub('^.', '%0%0')",
];

/// Runs each of [`ALLOCATING_CALLS`] in the function `work`, which `nest` calls near a limit of Lua's stacks. Before that, `litter`
/// leaves garbage with finalizers, and Lua cannot call a finalizer at such a limit. The memory limit must hold afterwards.
fn assert_limit_holds_after(nest: &str) {
    for call in ALLOCATING_CALLS {
        let script = format!(
            "local json, packed = '[' .. ('[],'):rep(100) .. '[]]', ('\\144'):rep(100)
             local long = ('x'):rep(2e4)
             redis.call('set', 'long', long)
             local function litter() for i = 1, 20 do pcall(cjson.decode, 'x') end cjson.new() end
             local function work() for i = 1, 100 do local _ = {call} end end
             {nest}
             local kept = {{}} for i = 1, 300 do kept[i] = long .. i end return 'no limit'"
        );
        let mut engine = engine(4 << 20);
        let reply = run_on(&mut engine, &script);
        assert!(reply.starts_with("-ERR not enough memory"), "{call}: {reply}");
        // The engine still works.
        let next = "redis.call('ping') return #('x'):rep(4e6)";
        assert_eq!(run_on(&mut engine, next), ":4000000\\r\\n", "{call}");
    }
}

#[test]
fn garbage_is_collected_safely_at_the_limit_of_c_calls() {
    for step in [
        "pcall(deep, n - 1)",
        "local _ = setmetatable({}, {__index = function() deep(n - 1) end}).x",
        "coroutine.resume(coroutine.create(deep), n - 1)",
    ] {
        assert_limit_holds_after(&format!(
            "local function deep(n) if n > 0 then {step} else work() end end
             for depth = 195, 197 do litter() pcall(deep, depth) end"
        ));
    }
}

#[test]
fn garbage_is_collected_safely_in_the_handler_of_a_c_stack_overflow() {
    assert_limit_holds_after(
        "local function deep(n) if n > 0 then pcall(deep, n - 1) else work() end end
         local function overflow() for _ in overflow do end end
         for depth = 21, 23 do litter() xpcall(overflow, function() deep(depth) end) end",
    );
}

#[test]
fn garbage_is_collected_safely_at_the_limit_of_lua_calls() {
    // The stack of a new coroutine overflows at 16,384 frames.
    assert_limit_holds_after(
        "local function deep(n) if n > 0 then deep(n - 1) else for _ = 1, 4 do work() end end end
         for depth = 16379, 16380 do litter() coroutine.resume(coroutine.create(deep), depth) end",
    );
}

#[test]
fn a_collection_that_is_due_on_a_full_stack_does_not_fail_the_script() {
    // The inner loop varies the instruction at which the script is polled.
    let script = "local long, t = ('x'):rep(5e4), {} for i = 1, 7999 do t[i] = i end
        for i = 1, 300 do local _ = long .. i for _ = 1, i % 7 do end select('#', unpack(t)) end return 1";
    assert_eq!(run_on(&mut engine(8 << 20), script), ":1\\r\\n");
}

#[test]
fn decoding_keeps_to_the_lower_limit_of_a_host_that_refuses_slow_steps() {
    struct FastHost;
    impl Host for FastHost {
        fn call(&mut self, _: Args<'_>, reply: &mut Reply<'_>) {
            reply.array(100_000);
            (0..100_000).for_each(|_| reply.simple("OK"));
        }

        fn refuses_slow_steps(&self) -> bool {
            true
        }
    }
    // Each makes 100,000 tables, which take more than 6 MB.
    for call in [
        "cjson.decode('[' .. ('[],'):rep(99999) .. '[]]')",
        "cmsgpack.unpack('\\221\\0\\1\\134\\160' .. ('\\144'):rep(1e5))",
        "redis.call('ping')",
    ] {
        let script = format!("return #{call}");
        let reply =
            evaluate_on(&mut engine(128 << 20), &mut FastHost, script.as_bytes(), Version::Resp2);
        assert!(reply.starts_with("-ERR not enough memory"), "{call}: {reply}");
    }
}

#[test]
fn converting_a_long_string_needs_little_more_memory_than_its_result() {
    // The text must not repeat, because Lua stores equal pieces only once.
    let text = "local t, dots = {}, ('.'):rep(4090) for i = 1, 1024 do t[i] = 100000 + i end
        local text = table.concat(t, dots) .. 'Aa'";
    for (function, last) in [("upper", "AA"), ("lower", "aa"), ("reverse", "01")] {
        let script = format!("{text} return text:{function}():sub(-2)");
        assert_eq!(run_on(&mut engine(20 << 20), &script), format!("$2\\r\\n{last}\\r\\n"));
    }
}
