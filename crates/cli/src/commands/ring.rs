//! `annulet ring`: the circle of slots as a strip, the share of each node as a bar, and every arc.

use std::collections::BTreeMap;

use annulet_ring::SLOT_COUNT;
use serde::Deserialize;

use crate::admin_client::AdminClient;
use crate::args::AdminArgs;
use crate::error::CliResult;
use crate::output::{Cell, Colour, Style, Table, count, percent, print};

/// Cells of the strip; each stands for 256 slots.
const STRIP_CELLS: u64 = 64;
const BAR_CELLS: u64 = 40;
/// The letters for nodes; with more nodes some share a letter.
const SYMBOLS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
/// The colours for nodes, in addition to the letters.
const COLOURS: [Colour; 6] =
    [Colour::Cyan, Colour::Yellow, Colour::Magenta, Colour::Green, Colour::Blue, Colour::Red];

/// The reply to RING.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct RingReply {
    arcs: Vec<OwnedSlotRange>,
    /// Number of slots of each node.
    shares: BTreeMap<String, u64>,
}

/// Consecutive slots with one owner; `first > last` when the range wraps.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct OwnedSlotRange {
    first: u64,
    last: u64,
    slots: u64,
    owner: String,
}

pub(crate) async fn run(args: &AdminArgs) -> CliResult {
    let mut namenode = AdminClient::connect(args).await?;
    let document = namenode.query_json(&["RING"]).await?;
    if args.json {
        return print(&document);
    }
    let ring: RingReply = namenode.parse(&["RING"], &document)?;
    match ring.arcs.is_empty() {
        true if args.cluster.is_some() => print("the ring is empty; \"annulet status\" shows why"),
        true => print("the ring is empty; start a node with \"annulet datanode\""),
        false => print(&render(&ring, Style::of_stdout())),
    }
}

fn render(ring: &RingReply, style: Style) -> String {
    let nodes = NodeLegend(ring.shares.keys().collect());
    format!(
        "{}, {}\n\n0 [{}] {}\n\n{}\n{}",
        count(ring.shares.len() as u64, "node"),
        count(ring.arcs.len() as u64, "arc"),
        strip(ring, &nodes, style),
        SLOT_COUNT - 1,
        shares(ring, &nodes, style),
        arcs(ring, &nodes, style)
    )
}

/// The nodes in order, with their letters and colours.
struct NodeLegend<'a>(Vec<&'a String>);

impl NodeLegend<'_> {
    fn symbol(&self, id: &str) -> (String, Colour) {
        let index = self.0.iter().position(|known| *known == id).unwrap_or_default();
        let symbol = char::from(SYMBOLS[index % SYMBOLS.len()]);
        (symbol.to_string(), COLOURS[index % COLOURS.len()])
    }

    fn cell(&self, id: &str) -> Cell {
        let (symbol, colour) = self.symbol(id);
        Cell::coloured(symbol, colour)
    }
}

/// Returns the circle as a strip that begins with slot 0: the owner of the first slot of each cell.
fn strip(ring: &RingReply, nodes: &NodeLegend<'_>, style: Style) -> String {
    let slots = (0..STRIP_CELLS).map(|cell| cell * SLOT_COUNT as u64 / STRIP_CELLS);
    let symbol = |slot: u64| {
        let arc = ring.arcs.iter().find(|arc| arc.contains(slot))?;
        let (symbol, colour) = nodes.symbol(&arc.owner);
        Some(style.paint(&symbol, colour))
    };
    slots.map(|slot| symbol(slot).unwrap_or_else(|| ".".to_owned())).collect()
}

fn shares(ring: &RingReply, nodes: &NodeLegend<'_>, style: Style) -> String {
    let largest = ring.shares.values().copied().max().unwrap_or_default();
    let bar = |id, slots| Cell::coloured(style.bar(slots, largest, BAR_CELLS), nodes.symbol(id).1);
    Table::of(&ring.shares)
        .left("", |(id, _)| nodes.cell(id))
        .left("NODE", |(id, _)| id)
        .right("SLOTS", |(_, slots)| slots)
        .right("SHARE", |(_, slots)| percent(*slots, SLOT_COUNT as u64))
        .left("", |(id, slots)| bar(id, *slots))
        .render(style)
}

fn arcs(ring: &RingReply, nodes: &NodeLegend<'_>, style: Style) -> String {
    Table::of(&ring.arcs)
        .right("FIRST", |arc| arc.first)
        .right("LAST", |arc| arc.last)
        .right("SLOTS", |arc| arc.slots)
        .left("", |arc| nodes.cell(&arc.owner))
        .left("OWNER", |arc| &arc.owner)
        .render(style)
}

impl OwnedSlotRange {
    /// Whether `slot` is in the arc, which may wrap.
    fn contains(&self, slot: u64) -> bool {
        match self.first <= self.last {
            true => (self.first..=self.last).contains(&slot),
            false => slot >= self.first || slot <= self.last,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring() -> RingReply {
        let ring = serde_json::json!({
            "tokens": [[4095, "b"], [12287, "a"]],
            "arcs": [
                {"first": 4096, "last": 12287, "slots": 8192, "owner": "a"},
                {"first": 12288, "last": 4095, "slots": 8192, "owner": "b"},
            ],
            "shares": {"a": 8192, "b": 8192},
        });
        serde_json::from_value(ring).expect("a ring")
    }

    #[test]
    fn strip_and_bars_show_the_shares_and_an_arc_may_wrap() {
        let b = "B".repeat(16);
        let a = "A".repeat(32);
        let bar = "#".repeat(40);
        assert_eq!(
            render(&ring(), Style::PLAIN),
            format!(
                "2 nodes, 2 arcs\n\n\
                 0 [{b}{a}{b}] 16383\n\n\
                 \x20  NODE  SLOTS   SHARE\n\
                 A  a      8192  50.0 %  {bar}\n\
                 B  b      8192  50.0 %  {bar}\n\n\
                 FIRST   LAST  SLOTS     OWNER\n\
                 \x204096  12287   8192  A  a\n\
                 12288   4095   8192  B  b\n"
            )
        );
    }

    #[test]
    fn on_a_terminal_a_node_has_one_colour_everywhere() {
        let text = render(&ring(), Style::RICH);
        let lines: Vec<&str> = text.lines().filter(|line| line.contains("  a ")).collect();
        assert!(text.contains(&"\x1b[33mB\x1b[0m".repeat(16)), "{text}");
        assert_eq!(
            lines,
            [format!("\x1b[36mA\x1b[0m  a      8192  50.0 %  \x1b[36m{}\x1b[0m", "█".repeat(40))]
        );
        assert!(text.ends_with("\x1b[33mB\x1b[0m  b\n"), "{text}");
    }
}
