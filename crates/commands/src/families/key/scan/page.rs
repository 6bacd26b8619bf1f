//! The progress of a call of SCAN, which one node can pass to another.

use annulet_resp::{Args, OwnedArgs, Reply};
use annulet_store::Db;
use serde::{Deserialize, Serialize};

use super::{ScanArgs, ScanCursor};
use crate::api::partial_result::PartialResult;

/// The progress of a call.
#[derive(Serialize, Deserialize)]
pub struct ScanPage {
    /// Where to continue; `None` after the last slot.
    pub next: Option<ScanCursor>,
    /// The keys; its count is the number of entries looked at.
    pub gather: PartialResult,
    /// Entries of other databases that were passed since the count last rose for them.
    #[serde(skip)]
    pub(super) skipped: usize,
}

impl ScanPage {
    /// Starts a call at this cursor.
    pub fn at(cursor: Option<ScanCursor>) -> Self {
        Self { next: cursor, gather: PartialResult::new(), skipped: 0 }
    }

    /// Returns a request for the rest of the call with these arguments.
    pub fn rest(&self, scan: &ScanArgs<'_>, args: Args<'_>) -> OwnedArgs {
        let count = (scan.count as i64).saturating_sub(self.gather.count);
        let mut words: Vec<Vec<u8>> = args.iter().map(<[u8]>::to_vec).collect();
        words[1] = self.next.map_or(0, ScanCursor::encode).to_string().into_bytes();
        // The last COUNT of a request is used.
        words.push(b"COUNT".to_vec());
        words.push(count.to_string().into_bytes());
        words.into_iter().collect()
    }

    /// Continues from the progress of another node. Returns false, and changes nothing, when a scan from here cannot have come
    /// to its cursor.
    #[must_use]
    pub fn advance(&mut self, part: &ScanPage) -> bool {
        let ahead = part.next.is_none_or(|next| Some(next) >= self.next);
        if ahead && self.next.is_some() {
            self.next = part.next;
            self.gather.merge(&part.gather);
        }
        ahead
    }

    /// Writes the reply to a client of `db`: the next cursor, 0 when there is none, and the keys.
    pub fn write(&self, db: Db, reply: &mut Reply<'_>) {
        let cursor = self.next.map_or(0, |next| next.for_client(db).encode());
        reply.array(2);
        reply.bulk(itoa::Buffer::new().format(cursor).as_bytes());
        reply.array(self.gather.items_len());
        self.gather.items().for_each(|key| reply.bulk(key));
    }
}

#[cfg(test)]
mod tests {
    use annulet_resp::Version;
    use annulet_ring::Slot;
    use bytes::BytesMut;

    use super::*;

    fn page(slot: u16, key: &str) -> ScanPage {
        let mut page = ScanPage::at(Slot::new(slot).map(ScanCursor::at));
        page.gather.push(key.as_bytes());
        page.gather.count = 3;
        page
    }

    fn written(page: &ScanPage) -> String {
        let mut out = BytesMut::new();
        page.write(Db::default(), &mut Reply::new(&mut out, Version::Resp3));
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn a_reply_is_the_next_cursor_and_the_keys() {
        assert_eq!(written(&page(0, "k").ended()), "*2\r\n$1\r\n0\r\n*1\r\n$1\r\nk\r\n");
        assert_eq!(
            written(&ScanPage::at(Slot::new(1).map(ScanCursor::at))),
            "*2\r\n$12\r\n549755813888\r\n*0\r\n"
        );
    }

    impl ScanPage {
        fn ended(mut self) -> Self {
            self.next = None;
            self
        }
    }

    #[test]
    fn a_scan_goes_on_where_another_node_has_come_and_never_back() {
        let mut call = page(7, "a");
        assert!(!call.advance(&page(6, "x")));
        assert!(call.advance(&page(9, "b")) && call.advance(&page(9, "c").ended()));
        assert_eq!((call.next, call.gather.items_len(), call.gather.count), (None, 3, 9));
    }

    #[test]
    fn the_rest_of_a_call_is_the_call_from_there_with_another_count() {
        let args = OwnedArgs::from_iter(["SCAN", "0", "COUNT", "10", "MATCH", "a*"]);
        let scan = ScanArgs::parse(args.as_args()).unwrap();
        let rest = page(1, "k").rest(&scan, args.as_args());
        let expected = ["SCAN", "549755813888", "COUNT", "10", "MATCH", "a*", "COUNT", "7"];
        assert_eq!(rest, OwnedArgs::from_iter(expected));
    }
}
