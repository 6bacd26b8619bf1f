//! A call that changes what the top level of its library has made fails, and other calls do not.

use annulet_resp::{Args, OwnedArgs, Reply, Version};
use annulet_scripting::{Engine, EngineOptions, Host};
use bytes::BytesMut;

const TOP_LEVEL: &str = "#!lua name=library
local n, unset, nan, list = 0, nil, 0/0, {3, 1, 2}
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

#[derive(Default)]
struct RollbackHost {
    has_rolled_back: bool,
}

impl Host for RollbackHost {
    fn call(&mut self, _: Args<'_>, reply: &mut Reply<'_>) {
        reply.ok();
    }

    fn limit_exceeded(&mut self) {
        self.has_rolled_back = true;
    }
}

/// Calls a function with this body twice. Returns its reply, and whether it was rolled back.
fn call(body: &str) -> (String, bool) {
    let mut engine = Engine::new(EngineOptions::default()).expect("an engine");
    let code = format!("{TOP_LEVEL}redis.register_function('f', function(keys) {body} end)");
    let library = engine.load(code.as_bytes(), &mut RollbackHost::default()).expect(body);
    let args = OwnedArgs::from_iter(["FCALL", "f", "0"].map(str::as_bytes));
    let [first, second] = [(); 2].map(|()| {
        let mut host = RollbackHost::default();
        let mut out = BytesMut::new();
        let mut reply = Reply::new(&mut out, Version::Resp2);
        engine.run(&library.functions()[0].script, args.as_args(), 0, &mut host, &mut reply);
        (String::from_utf8_lossy(&out).trim_end().to_owned(), host.has_rolled_back)
    });
    assert_eq!(first, second, "{body}");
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
        "pcall(rawset, list, 1, 0)",
        "setmetatable(list, {__metatable = false})",
        "local m = {__eq = function(a, b) setmetatable(a, nil) setmetatable(b, nil) return true end}
         setmetatable(list, m) list = setmetatable({}, m)",
        "coroutine.wrap(count)()",
        "loadstring('(...).x = 1')(list)",
        "count() error('failed')",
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
