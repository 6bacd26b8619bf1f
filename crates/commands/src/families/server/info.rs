//! INFO [section ...]
//!
//! Figures and facts about this node, `name:value` line by line under headings. Without a section the default ones; `all` and
//! `everything` return every one.

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "info",
    summary: "Returns information and statistics about the server.",
    since: "1.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::DANGEROUS),
    run: Run::Node(NodeCommand::Info, run),
    extras: &Extras { without_session: Some(without_session), ..Extras::NONE },
};

fn without_session(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.verbatim("txt", &cx.info(args)?);
    Ok(())
}

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let text = cx.server.info(&|heading, is_usual| is_info_section_wanted(heading, is_usual, args));
    reply.verbatim("txt", &text);
    Ok(())
}

/// Returns whether an INFO request asks for a section. `is_usual`: INFO without arguments shows the section.
pub fn is_info_section_wanted(heading: &str, is_usual: bool, args: Args<'_>) -> bool {
    if args.len() == 1 {
        return is_usual;
    }
    args.iter().skip(1).any(|name| match name.to_ascii_lowercase().as_slice() {
        b"default" => is_usual,
        b"all" => heading != "Modules",
        b"everything" => true,
        name => name.eq_ignore_ascii_case(heading.as_bytes()),
    })
}
