//! Describes the difference between two topologies in words.

use annulet_client::{Change, Member, MemberState, MigratedSlots, SlotSet, Topology};
use annulet_ring::Slot;

use crate::admin_client::DepartureReason;
use crate::output::{Colour, Style, count};

/// Ranges shown of one set of slots; there may be thousands.
const RANGES_SHOWN_MAX: usize = 8;

/// One event of the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EventLine {
    version: u64,
    text: String,
    colour: Option<Colour>,
}

impl EventLine {
    /// Returns the line as it is printed.
    pub(super) fn render(&self, style: Style) -> String {
        let text = match self.colour {
            Some(colour) => style.paint(&self.text, colour),
            None => self.text.clone(),
        };
        format!("version {}: {text}", self.version)
    }
}

/// Returns the state of the cluster when the watch begins.
pub(super) fn describe_topology(topology: &Topology) -> Vec<EventLine> {
    let line = |text| EventLine { version: topology.version(), text, colour: None };
    let mut lines: Vec<EventLine> = topology
        .members()
        .iter()
        .map(|member| {
            let slots = topology.slots_of(&member.id);
            line(format!(
                "{} is {}{} with {}",
                member.id,
                state(member),
                address_suffix(member),
                describe_slots(&slots)
            ))
        })
        .collect();
    if lines.is_empty() {
        lines.push(line("no DataNode has joined yet".to_owned()));
    }
    let unowned: SlotSet = Slot::all().filter(|slot| topology.owner(*slot).is_none()).collect();
    if !unowned.is_empty() {
        lines.push(line(format!("no owner for {}", describe_slots(&unowned))));
    }
    lines
}

/// Returns the events between `before` and the topology of `change`: first of the NameNode, then of members, then of
/// slots. `departures` has an item for each member that has left.
pub(super) fn describe_change(
    before: &Topology,
    change: &Change,
    departures: &[DepartureReason],
) -> Vec<EventLine> {
    let mut events = Vec::new();
    events.extend(namenode(before, &change.topology));
    let known = |id: &str| before.members().iter().find(|member| member.id == id);
    for member in &change.joined {
        events.push(joined(member, known(&member.id).is_some()));
    }
    for member in &change.altered {
        events.extend(known(&member.id).into_iter().flat_map(|before| altered(before, member)));
    }
    for (member, departure) in change.left.iter().zip(departures) {
        events.push(left(member, *departure, change.from_version));
    }
    events.extend(change.moved.iter().map(|moved| (None, describe_migration(moved))));
    let version = change.to_version;
    events.into_iter().map(|(colour, text)| EventLine { version, text, colour }).collect()
}

/// The colour and the text of a line.
type ColouredText = (Option<Colour>, String);

fn namenode(before: &Topology, now: &Topology) -> Option<ColouredText> {
    let text = if before.cluster_id() != now.cluster_id() {
        format!("the cluster id has changed: {}", now.cluster_id())
    } else if before.generation() != now.generation() {
        format!("the NameNode has restarted, generation {}", now.generation())
    } else {
        return None;
    };
    Some((Some(Colour::Yellow), text))
}

fn joined(member: &Member, known: bool) -> ColouredText {
    let Member { id, state, .. } = member;
    match (known, state) {
        (true, _) => {
            let text = format!("{id} has restarted, empty, and is {}", self::state(member));
            (Some(Colour::Red), text)
        }
        (false, MemberState::Joining) => {
            (Some(Colour::Green), format!("{id} is joining{}", address_suffix(member)))
        }
        (false, _) => {
            let text =
                format!("{id} has joined{} and is {}", address_suffix(member), self::state(member));
            (Some(Colour::Green), text)
        }
    }
}

fn altered(before: &Member, now: &Member) -> Vec<ColouredText> {
    let id = &now.id;
    let mut events = Vec::new();
    if before.state != now.state {
        events.push(match now.state {
            MemberState::Active if before.state == MemberState::Joining => {
                (Some(Colour::Green), format!("{id} has its share and is active"))
            }
            MemberState::Active => (Some(Colour::Green), format!("{id} is active again")),
            MemberState::Drained => {
                (Some(Colour::Yellow), format!("{id} is drained and stays without slots"))
            }
            _ => (Some(Colour::Yellow), format!("{id} is {}", state(now))),
        });
    }
    if before.weight != now.weight {
        let text = format!("{id} has weight {} instead of {}", now.weight, before.weight);
        events.push((None, text));
    }
    if (&before.client, &before.cluster) != (&now.client, &now.cluster) {
        let text = format!("{id} is reached at {} and {}", now.client, now.cluster);
        events.push((None, text));
    }
    events
}

fn left(member: &Member, departure: DepartureReason, from_version: u64) -> ColouredText {
    let id = &member.id;
    match departure {
        DepartureReason::Left => (Some(Colour::Yellow), format!("{id} has drained and left")),
        DepartureReason::Died => {
            (Some(Colour::Red), format!("{id} has crashed; its keys without a replica are lost"))
        }
        DepartureReason::Unknown => {
            let text = format!("{id} is gone; it was {} at version {from_version}", state(member));
            (Some(Colour::Red), text)
        }
    }
}

fn describe_migration(moved: &MigratedSlots) -> String {
    let name = |id: &Option<String>| id.clone().unwrap_or_else(|| "unassigned".to_owned());
    let total = count(moved.slots.len() as u64, "slot");
    format!("{total} {} -> {} ({})", name(&moved.from), name(&moved.to), ranges(&moved.slots))
}

/// Returns the client address of a member, unless its id is that address.
fn address_suffix(member: &Member) -> String {
    match member.client.is_empty() || member.client == member.id {
        true => String::new(),
        false => format!(" at {}", member.client),
    }
}

fn state(member: &Member) -> &'static str {
    match member.state {
        MemberState::Joining => "joining",
        MemberState::Active => "active",
        MemberState::Draining => "draining",
        MemberState::Drained => "drained",
        _ => "in a state that this release does not know",
    }
}

fn describe_slots(slots: &SlotSet) -> String {
    let total = count(slots.len() as u64, "slot");
    if slots.is_empty() { total } else { format!("{total} ({})", ranges(slots)) }
}

fn ranges(slots: &SlotSet) -> String {
    let ranges: Vec<String> =
        slots.ranges().take(RANGES_SHOWN_MAX + 1).map(|range| range.to_string()).collect();
    let more = if ranges.len() > RANGES_SHOWN_MAX { ",..." } else { "" };
    ranges[..ranges.len().min(RANGES_SHOWN_MAX)].join(",") + more
}

#[cfg(test)]
mod tests;
