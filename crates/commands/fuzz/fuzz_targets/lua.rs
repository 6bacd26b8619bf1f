//! Gives the input to `driver.lua`, under a small memory limit. Afterwards the engine must be small, and run other scripts.

#![cfg_attr(not(test), no_main)]

use std::cell::RefCell;

use annulet_resp::{Args, OwnedArgs, Reply, Version};
use annulet_scripting::{Engine, EngineOptions, Host, Script};
use bytes::BytesMut;

thread_local! {
    static DRIVER: Script = Script::new(include_bytes!("driver.lua")).expect("a script");
    static ENGINE: RefCell<Engine> = {
        let options = EngineOptions { memory_bytes_max: 512 << 10, reply_bytes_max: 64 << 10, ..EngineOptions::default() };
        RefCell::new(Engine::new(options).expect("an engine"))
    };
}

/// Takes the last argument of a command for its reply, and stops scripts soon.
struct EchoHost {
    checks: u32,
}

impl Host for EchoHost {
    fn call(&mut self, args: Args<'_>, reply: &mut Reply<'_>) {
        reply.raw(args.at(args.len() - 1));
    }

    fn must_stop(&mut self) -> Option<&'static str> {
        self.checks += 1;
        (self.checks > 20).then_some("stopped")
    }
}

fn run(engine: &mut Engine, input: &[u8]) -> BytesMut {
    let args = OwnedArgs::from_iter([&b"EVAL"[..], b"", b"0", input]);
    let mut out = BytesMut::new();
    let mut reply = Reply::new(&mut out, Version::Resp3);
    DRIVER.with(|driver| {
        engine.run(driver, args.as_args(), 0, &mut EchoHost { checks: 0 }, &mut reply)
    });
    out
}

fn fuzz(input: &[u8]) {
    ENGINE.with_borrow_mut(|engine| {
        assert!(run(engine, input).ends_with(b"\r\n"));
        assert_eq!(run(engine, b"=return cjson.decode('7')"), b":7\r\n"[..]);
        assert!(engine.used_bytes() < 4 << 20);
    });
}

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz(input));

#[test]
fn a_script_passes() {
    fuzz(b"=return {1, 'two'}");
}
