//! Collects what commands do to their keys, for keyspace notifications.

use annulet_resp::Args;

use super::Context;
use crate::api::events::{EventClass, EventCollector};
use crate::api::spec::Spec;

impl Context<'_> {
    /// Adds the events of all commands that run from now on to `events`.
    #[cold]
    pub fn collect_events(&mut self, mut events: Box<EventCollector>) {
        for entries in &mut self.locked {
            // Keys may have expired before. That is no change of the next command.
            events.add_expired(entries.take_changes());
            if !entries.collects_changes() {
                entries.collect_changes(true);
            }
        }
        *self.events = Some(events);
    }

    /// Adds the events of a command that has run, if events are collected.
    #[inline]
    pub fn add_events(&mut self, spec: &Spec, args: Args<'_>) {
        if let Some(events) = self.events.take() {
            *self.events = Some(self.events_of(events, spec, args));
        }
    }

    /// Adds the events of the last command, and returns all that were collected.
    #[inline]
    pub fn take_events(&mut self, spec: &Spec, args: Args<'_>) -> Option<Box<EventCollector>> {
        let events = self.events.take()?;
        Some(self.events_of(events, spec, args))
    }

    #[cold]
    fn events_of(
        &mut self,
        mut events: Box<EventCollector>,
        spec: &Spec,
        args: Args<'_>,
    ) -> Box<EventCollector> {
        let now = self.now;
        let mut changes = Vec::new();
        for entries in &mut self.locked {
            for change in entries.take_changes() {
                let exists = entries.peek(now, change.db, &change.key).is_some();
                changes.push((change, exists));
            }
        }
        if spec.is_move() {
            // The source comes first, whichever slot it has.
            changes.sort_by_key(|(change, _)| args.get(1) != Some(&change.key));
        }
        events.add_changes(spec, args, changes);
        events
    }

    /// Says that the edits of the running command have changed nothing, so that they are no events.
    #[inline]
    pub(crate) fn discard_change_events(&mut self) {
        if let Some(events) = &mut *self.events {
            for entries in &mut self.locked {
                events.add_expired(entries.take_changes());
            }
        }
    }

    /// Notes that the running command has flushed the database.
    pub(crate) fn report_flush(&mut self) {
        self.events.iter_mut().for_each(|events| events.has_flushed = true);
    }

    /// Returns whether events are collected.
    #[inline]
    pub fn collects_events(&self) -> bool {
        self.events.is_some()
    }

    /// Reports an event that does not follow from the change of a key. It comes after those that do.
    pub(crate) fn report_event(&mut self, class: EventClass, name: &'static str, key: &[u8]) {
        if let Some(events) = &mut *self.events {
            events.report(class, self.db, name, key);
        }
    }
}
