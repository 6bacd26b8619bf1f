//! A server without sockets: runs command lines against a keyspace as a DataNode would, at a time the test decides.

pub(crate) mod words;

use std::cell::RefCell;
use std::sync::Arc;

use annulet_commands::{
    AclLog, ClientSnapshot, ClusterMember, ClusterTopology, CommandTable, Context, LatencyEvent,
    LatencyHistogram, Mode, Outcome, PartialResult, Run, ScanArgs, ScanPage, ScriptCache, Server,
    Session, SessionContext, SlotContext, SlowLogEntry, UnblockMode, Users, resolve,
};
use annulet_resp::metrics::InfoWriter;
use annulet_resp::{Args, Error, OwnedArgs, Reply, Version};
use annulet_ring::ShardedDatabases;
use annulet_ring::{Slot, SlotSet};
use annulet_store::{Db, Keyspace, Placement, UnixMillis};
use bytes::BytesMut;

/// One client connected to one server that owns every slot.
pub(crate) struct Harness {
    pub(crate) keyspace: Keyspace<()>,
    pub(crate) session: Session,
    pub(crate) node: Node,
    /// Milliseconds since the epoch.
    pub(crate) now: u64,
    /// How many keys the last command has found.
    pub(crate) hits: u32,
    /// Whether slow commands fail with `NeedsOffload`, as on a worker.
    pub(crate) limits_cost: bool,
    /// The memory limit in bytes; 0: none.
    pub(crate) maxmemory: u64,
    /// The temporary memory that one command may take, in bytes.
    pub(crate) temporary_bytes_max: u64,
    /// Whether a command on all slots finds each slot in a sweep for hidden keys, which ends after the command's first step.
    pub(crate) ends_sweep: bool,
    /// Random numbers drawn so far.
    randoms: u64,
}

impl Harness {
    /// Returns an empty server that looks like a single one.
    pub(crate) fn new() -> Self {
        Self::in_mode(Mode::Standalone)
    }

    pub(crate) fn in_mode(mode: Mode) -> Self {
        let now = 1_700_000_000_123;
        let remote = "127.0.0.1:50000".into();
        let local = "127.0.0.1:7001".into();
        Self {
            keyspace: Keyspace::new(7, |_| ()),
            session: Session::new(1, remote, local, now * 1000),
            node: Node {
                mode,
                users: RefCell::new(Arc::new(Users::new(None))),
                acl_log: AclLog::default(),
                slow: &[],
                asked: RefCell::default(),
                scripts: ScriptCache::default(),
            },
            now,
            hits: 0,
            limits_cost: false,
            maxmemory: 0,
            temporary_bytes_max: u64::MAX,
            ends_sweep: false,
            randoms: 0,
        }
    }

    /// Runs a line as a shell reads it, quotes and escapes included; the bytes of the reply.
    pub(crate) fn run(&mut self, line: &str) -> Vec<u8> {
        self.run_words(words::split(line))
    }

    /// Returns the reply as text, for replies that are text.
    pub(crate) fn text(&mut self, line: &str) -> String {
        String::from_utf8(self.run(line)).expect("the reply is text")
    }

    pub(crate) fn run_words<B: AsRef<[u8]>>(
        &mut self,
        words: impl IntoIterator<Item = B>,
    ) -> Vec<u8> {
        let request = OwnedArgs::from_iter(words);
        let mut out = BytesMut::new();
        let mut reply = Reply::new(&mut out, self.session.version);
        if let Err(error) = self.dispatch(request.as_args(), &mut reply) {
            reply.truncate(0);
            reply.error(&error);
        }
        out.to_vec()
    }

    fn dispatch(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        let spec = resolve(args)?;
        let now = UnixMillis(self.now);
        let db = self.session.db;
        match spec.run {
            Run::Session(run) | Run::Node(_, run) => {
                let now_micros = self.now * 1000 + 456;
                let mut cx = SessionContext {
                    now_micros,
                    session: &mut self.session,
                    server: &self.node,
                    dispatcher: &CommandTable,
                };
                run(&mut cx, args, reply)
            }
            Run::Transaction(_) | Run::PubSub(_) => {
                Err(Error::Other("ERR the DataNode runs this".to_owned()))
            }
            Run::Keys(run)
            | Run::Split { run, .. }
            | Run::Blocking(annulet_commands::BlockingSpec { run, .. }) => {
                let slot_of = |position| Slot::of_key(args.at(position));
                let mut slots: Vec<_> = spec.keys.positions(args).map(slot_of).collect();
                slots.sort_unstable();
                slots.dedup();
                let mut guards: Vec<_> =
                    slots.iter().map(|slot| self.keyspace.lock(*slot)).collect();
                let limits = annulet_commands::CommandLimits {
                    temporary_bytes_max: self.temporary_bytes_max.into(),
                    ..annulet_commands::CommandLimits::new(self.maxmemory)
                };
                limits.databases.set(Placement::new(ShardedDatabases::ALL));
                let mut cx = Context::new(now, db, guards.iter_mut().map(|guard| guard.entries()));
                cx.set_limits(&limits);
                if self.limits_cost {
                    cx.limit_cost();
                }
                let outcome = if spec.runs_other_commands() {
                    cx.atomically(&CommandTable, &self.node.scripts, |cx| run(cx, args, reply))
                } else {
                    run(&mut cx, args, reply)
                };
                self.hits = cx.hits();
                outcome
            }
            Run::Slots { check, slot: run, finish, .. } => {
                let pattern = check(args)?;
                let mut gather = PartialResult::new();
                let random = self.random();
                for slot in Slot::all() {
                    let mut next = Some(0);
                    while let Some(position) = next {
                        let mut guard = self.keyspace.lock(slot);
                        let entries = guard.entries();
                        let mut cx = SlotContext {
                            now,
                            db,
                            random,
                            position,
                            represented_keys: 0,
                            may_have_hidden_keys: self.ends_sweep && position == 0,
                            hash_slots: None,
                            entries,
                        };
                        next = run(&mut cx, args, &mut gather);
                    }
                }
                while pattern.as_ref().is_some_and(|pattern| !gather.compare(pattern, 100)) {}
                match finish {
                    Some(finish) => finish(&gather, args, reply),
                    None => {
                        reply.array(gather.items_len());
                        gather.items().for_each(|item| reply.bulk(item));
                    }
                }
                Ok(())
            }
            Run::Scan => {
                self.scan(args)?.write(self.session.db, reply);
                Ok(())
            }
        }
    }

    /// Runs one call of SCAN.
    pub(crate) fn scan(&mut self, args: Args<'_>) -> Result<ScanPage, Error> {
        let scan = ScanArgs::parse(args)?;
        let mut scanned = ScanPage::at(scan.cursor.map(|it| it.resume_in(self.session.db)));
        while let Some(cursor) = scanned.next
            && !scan.is_done(&scanned)
        {
            let now = UnixMillis(self.now);
            let db = self.session.db;
            let mut guard = self.keyspace.lock(cursor.slot());
            let entries = guard.entries();
            scan.step(
                &SlotContext {
                    now,
                    db,
                    random: 0,
                    position: 0,
                    represented_keys: 0,
                    may_have_hidden_keys: false,
                    hash_slots: None,
                    entries,
                },
                &mut scanned,
            );
            while !scan.compare(&mut scanned, 100) {}
        }
        Ok(scanned)
    }

    fn random(&mut self) -> u64 {
        self.randoms += 1;
        self.randoms.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// The server around the commands, with facts that never change.
pub(crate) struct Node {
    pub(crate) mode: Mode,
    pub(crate) users: RefCell<Arc<Users>>,
    acl_log: AclLog,
    /// The numbers of commands in the slow log.
    pub(crate) slow: &'static [u64],
    /// The calls that the node received, in words.
    pub(crate) asked: RefCell<Vec<String>>,
    scripts: ScriptCache,
}

impl Server for Node {
    fn mode(&self) -> Mode {
        self.mode
    }

    fn sharded_databases(&self) -> ShardedDatabases {
        ShardedDatabases::ALL
    }

    fn scripts(&self) -> &ScriptCache {
        &self.scripts
    }

    /// Two usual sections and two that have to be asked for.
    fn info(&self, is_wanted: &dyn Fn(&str, bool) -> bool) -> String {
        let mut lines = InfoWriter::default();
        for (heading, is_usual) in
            [("Server", true), ("Modules", true), ("Commandstats", false), ("Keyspace", true)]
        {
            if is_wanted(heading, is_usual) {
                lines.heading(heading);
                lines.line("of", heading);
            }
        }
        lines.as_str().to_owned()
    }

    fn clients(&self) -> Vec<ClientSnapshot> {
        let session = |id| Session::new(id, format!("127.0.0.1:{}", 50_000 + id), String::new(), 0);
        [2, 1].map(|id| session(id).snapshot(9_000_000)).to_vec()
    }

    fn users(&self) -> Arc<Users> {
        Arc::clone(&self.users.borrow())
    }

    /// Takes the users through their stored text, as a cluster does.
    fn set_users(&self, users: Users) {
        let stored = self.users().decode(&CommandTable, &users.encode(), users.default_user());
        self.users.replace(Arc::new(stored));
    }

    fn acl_log(&self) -> &AclLog {
        &self.acl_log
    }

    fn secure_random(&self) -> u128 {
        7
    }

    fn config(&self, is_selected: &dyn Fn(&str) -> bool) -> Vec<(&'static str, String)> {
        let all = [("maxmemory", "1048576".into()), ("port", "7001".into())];
        all.into_iter().filter(|(name, _)| is_selected(name)).collect()
    }

    fn kill(&self, ids: &[u64]) {
        self.asked.borrow_mut().push(format!("kill {ids:?}"));
    }

    /// Only connection 2 waits.
    fn unblock(&self, id: u64, by: UnblockMode) -> bool {
        self.asked.borrow_mut().push(format!("unblock {id} {by:?}"));
        id == 2
    }

    /// Only `maxmemory` can change.
    fn set_config(&self, settings: &[(&str, &[u8])]) -> Outcome {
        for (name, value) in settings {
            if *name != "maxmemory" {
                let reason = "can't set immutable config".into();
                return Err(Error::ConfigSet { name: (*name).into(), reason });
            }
            self.asked.borrow_mut().push(format!("set {name} {}", value.escape_ascii()));
        }
        Ok(())
    }

    fn reset_stats(&self) {
        self.asked.borrow_mut().push("reset stats".into());
    }

    fn slow_commands(&self, count_max: usize) -> Vec<SlowLogEntry> {
        let entry = |id| SlowLogEntry {
            id,
            at_seconds: 1_700_000_000,
            micros: 12_000,
            args: vec![b"GET".to_vec(), b"key".to_vec()],
            client: "10.0.0.1:50000".to_owned(),
            client_name: b"worker".to_vec(),
        };
        self.slow.iter().copied().map(entry).take(count_max).collect()
    }

    fn reset_slow_log(&self) {
        self.asked.borrow_mut().push("forget slow commands".into());
    }

    fn latency_events(&self) -> Vec<LatencyEvent> {
        let event =
            |name| LatencyEvent { name, millis_max: 50, samples: [(2, 50), (3, 30)].into() };
        self.slow.first().map(|_| event("command")).into_iter().collect()
    }

    fn reset_latency_events(&self, is_meant: &dyn Fn(&str) -> bool) -> usize {
        self.latency_events().iter().filter(|event| is_meant(event.name)).count()
    }

    fn latency_histograms(&self, is_selected: &dyn Fn(&str) -> bool) -> Vec<LatencyHistogram> {
        let histogram = |command| LatencyHistogram { command, calls: 4, counts: vec![(1, 4)] };
        ["config|get", "get"].into_iter().filter(|it| is_selected(it)).map(histogram).collect()
    }

    fn slot_len(&self, db: Db, slot: Slot) -> usize {
        usize::from(slot.get()) + usize::from(db.number())
    }

    fn slot_keys(&self, _db: Db, slot: Slot, keys_max: usize) -> Vec<Vec<u8>> {
        (0..keys_max.min(2)).map(|number| format!("{slot}:{number}").into_bytes()).collect()
    }

    fn topology(&self) -> ClusterTopology {
        let member = |index: u8, slots: &str| ClusterMember {
            node_id: format!("{index:02x}").repeat(20),
            host: format!("10.0.0.{index}"),
            port: 7101,
            peer_port: 7201,
            slots: slots.parse::<SlotSet>().expect("a set of slots"),
            epoch: u64::from(index),
            myself: index == 1,
        };
        let members = vec![member(1, "0-99,8192-16383"), member(2, "100-8191"), member(3, "")];
        ClusterTopology { members, epoch: 3 }
    }
}

/// Harnesses that speak either version and are otherwise the same.
pub(crate) fn both_versions() -> [Harness; 2] {
    let mut resp3 = Harness::new();
    resp3.session.version = Version::Resp3;
    [Harness::new(), resp3]
}
