//! Scripts reach their host whatever they do, cannot catch a stop, and report the limits that they exceed.

mod support;

use annulet_resp::{Args, Error, OwnedArgs, Reply, Version};
use annulet_scripting::{Engine, EngineOptions, Host, Script};
use support::{evaluate, evaluate_on};

/// Stops a script once, at the tenth poll after the command `start` or the first after `fail`. Counts all other commands.
#[derive(Default)]
struct RecordingHost {
    polls_left: Option<u32>,
    refuses_slow_steps: bool,
    commands: u32,
    exceeded_limits: u32,
}

impl Host for RecordingHost {
    fn call(&mut self, args: Args<'_>, reply: &mut Reply<'_>) {
        match args.name() {
            b"start" => self.polls_left = Some(10),
            b"fail" => {
                self.polls_left = Some(1);
                return reply.error(&Error::NotAnInteger);
            }
            _ => self.commands += 1,
        }
        reply.ok();
    }

    fn must_stop(&mut self) -> Option<&'static str> {
        self.polls_left = self.polls_left?.checked_sub(1);
        (self.polls_left? == 0).then_some("killed")
    }

    fn before_slow_step(&mut self) -> Option<&'static str> {
        self.refuses_slow_steps.then_some("slow")
    }

    fn refuses_slow_steps(&self) -> bool {
        self.refuses_slow_steps
    }

    fn limit_exceeded(&mut self) {
        self.exceeded_limits += 1;
    }
}

fn engine() -> Engine {
    let options = EngineOptions {
        memory_bytes_max: 16 << 20,
        reply_bytes_max: 1 << 20,
        ..EngineOptions::default()
    };
    Engine::new(options).expect("an engine")
}

fn run(host: &mut RecordingHost, script: &str) -> String {
    evaluate_on(&mut engine(), host, script.as_bytes(), Version::Resp2)
}

/// Checks that the script is stopped within `work`, and runs no command afterwards.
fn assert_stopped(setup: &str, work: &str) {
    let mut host = RecordingHost::default();
    let reply =
        run(&mut host, &format!("{setup} redis.call('start') do {work} end redis.call('late')"));
    assert!(reply.starts_with("-ERR killed"), "{work}: {reply:.200}");
    assert_eq!([host.commands, host.exceeded_limits], [0, 0], "{work}");
}

/// The ways to catch an error of the function `f`.
const CATCHERS: [&str; 9] = [
    "pcall(f)",
    "xpcall(f, function() redis.call('late') end)",
    "xpcall(error, f)",
    "xpcall(coroutine.wrap(f), type)",
    "pcall(coroutine.wrap(f))",
    "coroutine.resume(coroutine.create(f))",
    "load(f)",
    "pcall(string.gsub, 'a', 'a', f)",
    "pcall(table.sort, {1, 2}, f)",
];

#[test]
fn a_stop_cannot_be_caught() {
    for catcher in CATCHERS {
        assert_stopped("local function f() while true do end end", catcher);
        assert_stopped("local function f() redis.pcall('fail') end", catcher);
    }
}

#[test]
fn work_outside_the_instruction_count_is_stopped() {
    for work in [
        "local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(10)",
        "loadstring('local a return ' .. ('a or '):rep(3000) .. 'a')",
        "return t",
        "return {map = t}",
        "table.insert(t, 1, 1)",
        "table.remove(t, 1)",
        "table.concat(t)",
        "table.sort(t, rawequal)",
        "table.sort({unpack(t, 1, 100)})",
        "table.foreach(t, math.randomseed)",
        "table.foreachi(t, math.randomseed)",
        "math.max(unpack(t))",
        "string.char(unpack(t))",
        "bit.bor(unpack(t))",
        "cjson.decode('[' .. ('1,'):rep(5000) .. '1]')",
        "cmsgpack.unpack(('a'):rep(5000))",
        "struct.size((' '):rep(5000))",
        "('a'):rep(500):find('%f[' .. ('b'):rep(5000) .. ']')",
        "for i = 1, 12 do collectgarbage() end",
    ] {
        assert_stopped("local t = {} for i = 1, 5000 do t[i] = '1' end", work);
    }
}

#[test]
fn large_values_are_announced_and_shorten_the_poll_interval() {
    for setup in
        ["local s = ('x'):rep(3e6)", "local s = 'x' for i = 1, 11 do s = s .. s .. s .. s end"]
    {
        assert_stopped(setup, "for i = 1, 100 do local _ = s < s end");
        let mut host = RecordingHost { refuses_slow_steps: true, ..RecordingHost::default() };
        assert!(run(&mut host, setup).starts_with("-ERR slow"), "{setup}");
        assert_eq!(host.exceeded_limits, 0);
    }
}

#[test]
fn the_compiler_and_the_conversion_of_arguments_are_stopped() {
    let host = || RecordingHost { polls_left: Some(10), ..RecordingHost::default() };
    let text = format!("local a = 1 return {}a", "a or ".repeat(3000));
    assert_eq!(run(&mut host(), &text), "-ERR killed\\r\\n");
    let mut engine = engine();
    let script = Script::new(text.as_bytes()).unwrap();
    assert_eq!(engine.compile(&script, &mut host()).unwrap_err().to_string(), "ERR killed");
    engine.compile(&script, &mut RecordingHost::default()).unwrap();

    let args = OwnedArgs::from_iter(vec!["x"; 5000]);
    let mut out = bytes::BytesMut::new();
    engine.run(&script, args.as_args(), 0, &mut host(), &mut Reply::new(&mut out, Version::Resp2));
    assert_eq!(out, "-ERR killed\r\n");
}

#[test]
fn only_limits_that_redis_lacks_are_reported() {
    let assert_reported = |script: &str, expected| {
        let mut host = RecordingHost::default();
        let reply = run(&mut host, script);
        assert!(reply.starts_with("-ERR"), "{script}: {reply:.200}");
        assert_eq!([host.commands, host.exceeded_limits], [0, expected], "{script}: {reply}");
    };
    for catcher in CATCHERS.into_iter().chain(["f()"]) {
        for body in ["string.rep('x', 1e9)", "local s = 'x' while true do s = s .. s end"] {
            assert_reported(&format!("local function f() {body} end {catcher}"), 1);
        }
    }
    for script in [
        "local t local function f() while true do t = {t} end end while true do pcall(f) end",
        "local s = ('x'):rep(1e6) return {s, s, s}",
        "local s = ('x'):rep(9e6) redis.pcall('set', s, s)",
        "local s = ('0'):rep(9e6) string.format('%d%d', s, s)",
        "redis.call(('x'):rep(7995):byte(1, -1))",
        "table.insert({}, 2^31 + 5, 1)",
        "('a'):find(('a*'):rep(2000))",
        "cmsgpack.unpack(('\\145'):rep(1500))",
        "cjson.decode_max_depth(2000) cjson.decode(('['):rep(1500))",
    ] {
        assert_reported(script, 1);
    }
    for script in ["error('not enough memory')", "cjson.decode(('['):rep(1500))", "("] {
        assert_reported(script, 0);
    }
}

#[test]
fn bytecode_is_no_script() {
    assert!(evaluate(b"\x1bLuaQ").contains("unexpected symbol"));
}

#[test]
fn a_script_with_long_commands_and_one_without_each_get_their_own_redis_call() {
    let mut engine = engine();
    let mut run = |script: &str| {
        evaluate_on(&mut engine, &mut RecordingHost::default(), script.as_bytes(), Version::Resp2)
    };
    for _ in 0..2 {
        // Only the version for short commands knows the line of a tail call.
        assert!(run("\nreturn redis.call('fail')").contains("on @user_script:2"));
        assert_eq!(run("return redis.call(unpack({('x'):rep(7995):byte(1, -1)}))"), "+OK\\r\\n");
    }
}

#[test]
fn the_error_of_a_one_line_script_is_the_same_when_it_is_offloaded() {
    for refuses_slow_steps in [true, false] {
        let mut host = RecordingHost { refuses_slow_steps, ..RecordingHost::default() };
        let script = b"return redis.call(unpack({}))\n";
        let reply = evaluate_on(&mut engine(), &mut host, script, Version::Resp2);
        assert!(reply.contains("on @user_script:1."), "{reply}");
    }
}
