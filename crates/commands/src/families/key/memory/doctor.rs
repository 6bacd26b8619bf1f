//! MEMORY DOCTOR
//!
//! What takes much memory on this node besides its keys, and what to do about it.

use super::info_number;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "memory|doctor",
    summary: "Describes memory problems and advises on them.",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: Flags::NONE,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

/// Overhead is reported from this many bytes on, if it is also a quarter of the memory in use.
const OVERHEAD_BYTES_MIN: i64 = 32 * 1024 * 1024;

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let info = cx.server.info(&|heading, _| heading == "Memory");
    let number = |name| info_number(&info, name);
    let active = number("allocator_active");
    let bytes_min = OVERHEAD_BYTES_MIN.max(number("used_memory") / 4);
    let overheads = [
        (
            active - number("allocator_allocated"),
            "are unused within pages. New keys of similar sizes will fill them.",
        ),
        (
            number("allocator_resident") - active,
            "are free pages and metadata of the allocator. MEMORY PURGE releases the pages.",
        ),
        (number("mem_clients_normal"), "are buffers of clients. maxmemory-clients limits them."),
    ];
    let large = overheads.iter().filter(|(bytes, _)| *bytes >= bytes_min);
    let text: String = large.map(|(bytes, advice)| format!("{bytes} bytes {advice}\n")).collect();
    let healthy = "Fragmentation, free pages and client buffers take little memory on this node.\n";
    reply.verbatim("txt", if text.is_empty() { healthy } else { &text });
    Ok(())
}
