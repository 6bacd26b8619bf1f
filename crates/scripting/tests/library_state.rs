//! A call that changes what the top level of its library has made fails, and other calls do not.

use annulet_resp::{Args, OwnedArgs, Reply, Version};
use annulet_scripting::{Engine, EngineOptions, Host};
use bytes::BytesMut;

const TOP_LEVEL: &str = "#!lua name=library
local n, unset, nan, list, ones = 0, nil, 0/0, {3, 1, 2}, {1, 1, 1, 1, 1}
local object = {count = 0, nested = {{}}}
function object:add() self.count = self.count + 1 return self.count end
object.__index = object
local function counter() local count = 0 return function() count = count + 1 return count end end
local function put(target, key, value) target[key] = value end
local function pack(...) return arg end
local count, packed, by_table, words = counter(), pack(1), {[{}] = 1}, ('a b'):gmatch('%a')
local handlers, api, log, upper = {}, redis, redis.log, ('').upper
local function define(name, value) handlers[name] = function() return value end end
define('seven', 7)
";

/// The body of a function that shows the state of the library.
const STATE: &str = "return {1 / n .. '', nan .. '', type(unset), cjson.encode({list, object.nested}), object.count,
    #ones, packed.n, type(handlers.eight), type(next(by_table).x), type(getmetatable(list))}";

#[derive(Default)]
struct RollbackHost {
    has_rolled_back: bool,
    loads: usize,
    polls: usize,
}

impl Host for RollbackHost {
    fn call(&mut self, _: Args<'_>, reply: &mut Reply<'_>) {
        reply.ok();
    }

    fn must_stop(&mut self) -> Option<&'static str> {
        self.polls += 1;
        None
    }

    fn begin_load(&mut self) {
        self.loads += 1;
    }

    fn limit_exceeded(&mut self) {
        self.has_rolled_back = true;
    }
}

/// Calls a function with this body twice. Returns its reply, and whether it was rolled back.
fn call(body: &str) -> (String, bool) {
    let mut engine = Engine::new(EngineOptions::default()).expect("an engine");
    let code = format!(
        "{TOP_LEVEL}redis.register_function('f', function(keys) {body} end) redis.register_function('state', function() {STATE} end)"
    );
    let library = engine.load(code.as_bytes(), &mut RollbackHost::default()).expect(body);
    let args = OwnedArgs::from_iter(["FCALL", "f", "0"].map(str::as_bytes));
    let [before, first, second, after] = [1, 0, 0, 1].map(|function| {
        let mut host = RollbackHost::default();
        let mut out = BytesMut::new();
        let mut reply = Reply::new(&mut out, Version::Resp2);
        engine.run(&library.functions()[function].script, args.as_args(), 0, &mut host, &mut reply);
        (String::from_utf8_lossy(&out).trim_end().to_owned(), host.has_rolled_back)
    });
    assert_eq!(first, second, "{body}");
    assert_eq!(before, after, "{body}");
    assert!(before.0.starts_with('*'), "{before:?}");
    first
}

#[test]
fn a_call_that_changes_its_library_is_rolled_back_unless_the_library_accepts_the_reset() {
    for body in [
        "n = n + 1",
        "n = -n",
        "n = nil",
        "nan = 1",
        "unset = false",
        "list = {3, 1, 2}",
        "object:add()",
        "count()",
        "words()",
        "put(object.nested[1], 1, 1)",
        "put(packed, 'n', nil)",
        "next(by_table).x = 1",
        "define('eight', 8)",
        "table.insert(list, 1)",
        "table.sort(list)",
        "pcall(table.sort, ones, function(a, b) return a and b and a <= b end)",
        "pcall(rawset, list, 1, 0)",
        "setmetatable(list, {__metatable = false})",
        "local m = {__eq = function(a, b) setmetatable(a, nil) setmetatable(b, nil) return true end}
         setmetatable(list, m) list = setmetatable({}, m)",
        "coroutine.wrap(count)()",
        "loadstring('(...).x = 1')(list)",
        "count() error('failed')",
        "table.insert(list, 1, 0)",
        "table.insert(list, 9, 0)",
        "table.remove(list, 1)",
        "setmetatable(list, {__mode = 'v'})",
        "setmetatable({}, {__newindex = list}).x = 1",
        "local m = {} local it = setmetatable({}, m) m.__newindex = setmetatable({}, {__newindex = list}) it.x = 1",
        "loadstring('return function(t) t.x = 1 end')()(list)",
        "local function inner() n = 1 end inner()",
        "for i = 1, 20000 do list[i] = i end",
        "error(setmetatable({}, {__index = count}))",
    ] {
        let (reply, has_rolled_back) = call(body);
        assert!(reply.contains("top-level variable") && has_rolled_back, "{body}: {reply}");
        assert!(call(&format!("\n-- not -- annulet: stateless\n{body}")).1, "{body}");
        assert!(!call(&format!("\n-- annulet: stateless\n{body}")).1, "{body}");
    }
}

#[test]
fn a_call_that_leaves_its_library_unchanged_runs() {
    let long_list = format!("return #{{{}}}", "n,".repeat(30_000));
    let all_registers = format!("return select('#'{})", ", n".repeat(246));
    for (body, expected) in [
        ("return nan ~= nan and not unset and n + list[1]", ":3"),
        ("local it = setmetatable({}, object) it:add() return it:add()", ":2"),
        ("local own = counter() own() return own()", ":2"),
        ("put(keys, 1, list) return #keys + pack(1, 2).n", ":3"),
        ("list[4] = 1 n = 1 n = 0 return table.remove(list)", ":1"),
        ("return handlers.seven()", ":7"),
        ("log(api.LOG_DEBUG, 'a') return #upper('a')", ":1"),
        ("local a, b return a == nil and b == nil", ":1"),
        ("object.__index = object return #list", ":3"),
        ("local n = 0 local function add() n = n + 1 end add() return n", ":1"),
        (
            "local t = {} for i = 1, 9 do if i % 2 == 0 then t[#t + 1] = i else t.x = i end end return #t + t.x",
            ":13",
        ),
        (
            "local t, i = {}, 0 repeat t[i] = i i = i + 1 until i > 3 for k in pairs(t) do t[k] = 1 end return #t",
            ":3",
        ),
        (
            "local count = 0 for _ in ('a b'):gmatch('%a') do count = count + 1 end return count",
            ":2",
        ),
        ("\n-- annulet: stateless\nlist[1] = 7 list[2] = nil return list", "*1\r\n:7"),
        (
            "local own = unset own.x = 1",
            "-ERR user_function:13: attempt to index local 'own' (a nil value) script: f, on @user_function:13.",
        ),
        (&long_list, ":30000"),
        (&all_registers, ":246"),
        (
            "local own = unset return own.x",
            "-ERR user_function:13: attempt to index local 'own' (a nil value) script: f, on @user_function:13.",
        ),
    ] {
        assert_eq!(call(body), (expected.to_owned(), false), "{body}");
    }
}

/// Returns how often 100 calls poll their host, which is proportional to their instructions.
fn polls_of_calls(function_count: usize, comment: &str, body: &str) -> usize {
    let mut code = format!("#!lua name=library\n{comment}\nlocal module, scratch = {{}}\n");
    for number in 0..function_count {
        code += &format!(
            "function module.f{number}(keys) {body} for i = 1, 200 do end return module and 1 end
             redis.register_function('f{number}', module.f{number})\n"
        );
    }
    let mut engine = Engine::new(EngineOptions::default()).expect("an engine");
    let library = engine.load(code.as_bytes(), &mut RollbackHost::default()).expect("a library");
    let args = OwnedArgs::from_iter(["FCALL", "f0", "0"].map(str::as_bytes));
    let mut host = RollbackHost::default();
    for call in 0..=100 {
        let mut out = BytesMut::new();
        let mut reply = Reply::new(&mut out, Version::Resp2);
        engine.run(&library.functions()[0].script, args.as_args(), 0, &mut host, &mut reply);
        assert_eq!(&out[..], b":1\r\n");
        if call == 0 {
            host.polls = 0;
        }
    }
    assert_eq!(host.loads, 1);
    host.polls
}

#[test]
fn the_instructions_of_a_call_do_not_grow_with_its_library() {
    for (comment, body) in
        [("", ""), ("-- annulet: stateless", "scratch, module.last = keys, keys")]
    {
        assert_eq!(polls_of_calls(2000, comment, body), polls_of_calls(1, comment, body), "{body}");
    }
}

#[test]
fn the_changes_of_a_call_are_undone_wherever_it_is_stopped() {
    struct StopAfter(usize);
    impl Host for StopAfter {
        fn call(&mut self, _: Args<'_>, _: &mut Reply<'_>) {}

        fn must_stop(&mut self) -> Option<&'static str> {
            self.0 = self.0.saturating_sub(1);
            (self.0 == 0).then_some("stopped")
        }
    }
    let code = format!(
        "{TOP_LEVEL}redis.register_function('state', function() {STATE} end)
         redis.register_function('f', function(keys, args)
             for i = 1, args[1] do end
             n = 5 setmetatable(list, {{}}) table.insert(list, 1, 0) object:add() define('eight', 8)
         end)"
    );
    let run = |engine: &mut Engine, script, padding: usize, polls| {
        let args =
            OwnedArgs::from_iter(["FCALL", "f", "0", &padding.to_string()].map(str::as_bytes));
        let mut out = BytesMut::new();
        let mut reply = Reply::new(&mut out, Version::Resp2);
        engine.run(script, args.as_args(), 0, &mut StopAfter(polls), &mut reply);
        out
    };
    let mut engine = Engine::new(EngineOptions::default()).expect("an engine");
    let library = engine.load(code.as_bytes(), &mut RollbackHost::default()).expect("a library");
    let [state, change] = [0, 1].map(|index| &*library.functions()[index].script);
    let expected = run(&mut engine, state, 0, usize::MAX);
    for polls in 1..20 {
        // The host is polled every 100 instructions, so the padding moves the stop over each of them.
        for padding in 0..100 {
            run(&mut engine, change, padding, polls);
            assert_eq!(run(&mut engine, state, 0, usize::MAX), expected, "{polls} {padding}");
        }
        engine.forget_scripts();
        run(&mut engine, change, 0, polls);
        assert_eq!(run(&mut engine, state, 0, usize::MAX), expected, "{polls} while loading");
    }
}

/// Calls the only function of a library with each of these arguments. Returns the replies, and how often the library was loaded.
fn call_with(code: &str, arguments: impl Iterator<Item = usize>) -> (BytesMut, usize) {
    let mut engine = Engine::new(EngineOptions::default()).expect("an engine");
    let code = format!("#!lua name=library\n{code}");
    let library = engine.load(code.as_bytes(), &mut RollbackHost::default()).expect("a library");
    let mut host = RollbackHost::default();
    let mut out = BytesMut::new();
    for argument in arguments {
        let args =
            OwnedArgs::from_iter(["FCALL", "f", "0", &argument.to_string()].map(str::as_bytes));
        let mut reply = Reply::new(&mut out, Version::Resp2);
        engine.run(&library.functions()[0].script, args.as_args(), 0, &mut host, &mut reply);
    }
    assert!(!host.has_rolled_back);
    (out, host.loads)
}

#[test]
fn a_library_is_loaded_again_before_its_tables_have_grown_much() {
    let code = "local all = {} for i = 1, 20 do all[i] = {} end
        redis.register_function('f', function(_, args)
            local one = all[args[1] + 0]
            for i = 1, 3000 do one[-i] = 1 end for i = 1, 3000 do one[-i] = nil end
        end)";
    assert_eq!(call_with(code, [1; 20].into_iter()).1, 1, "the same room is used again");
    assert_eq!(call_with(code, 1..=20).1, 5);
}

#[test]
fn a_table_that_was_weak_for_a_moment_keeps_its_fields() {
    let code = "local all = {one = {1}}
        redis.register_function('f', function()
            setmetatable(all, {__mode = 'v'}) collectgarbage() setmetatable(all, nil) return all.one[1]
        end)";
    assert_eq!(call_with(code, 0..2).0, ":1\r\n:1\r\n");
}
