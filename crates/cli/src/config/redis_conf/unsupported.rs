//! The directives of Redis 6 to 8 and of Valkey for which annulet has no setting. `docs/reference/settings.md` shows both tables.

use super::parse::Directive;

/// Directives that share one explanation.
pub(in crate::config) struct DirectiveGroup {
    /// The names, separated by spaces. A name that ends with `*` stands for all names that begin like it.
    pub(in crate::config) names: &'static str,
    /// What annulet does instead, in complete sentences.
    pub(in crate::config) advice: &'static str,
}

const fn group(names: &'static str, advice: &'static str) -> DirectiveGroup {
    DirectiveGroup { names, advice }
}

/// Returns the advice of the first group that has the directive with this name.
pub(super) fn advice(groups: &[DirectiveGroup], name: &str) -> Option<&'static str> {
    let matches = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    };
    groups.iter().find(|group| group.names.split(' ').any(matches)).map(|group| group.advice)
}

/// Directives that stop the start, because ignoring them could weaken security or durability. [`is_harmless`] has the exceptions.
pub(in crate::config) const REFUSED: &[DirectiveGroup] = &[
    group(
        "rename-command",
        "annulet cannot rename or hide a command. Deny the command to your users in an `aclfile`, with a rule such as `-flushall`.",
    ),
    group(
        "user",
        "Move the `user` lines to a file of their own, and name that file with `aclfile`.",
    ),
    group(
        "replicaof slaveof",
        "A node cannot be the replica of a Redis server. To copy the keys of that server, run `annulet import`. For replication within \
         annulet, set `replicas` on the NameNode.",
    ),
    group(
        "databases cluster-databases",
        "There are always 16 databases, and a client that ignores the error of SELECT would use database 0. Move your applications to \
         the databases 0 to 15 or to key prefixes, and remove the line.",
    ),
    group(
        "sentinel",
        "annulet needs no Sentinel processes. Set `sentinel-listen` on the DataNodes to serve Sentinel clients.",
    ),
    group(
        "loadmodule",
        "annulet loads no modules. Before you remove the line, check that you do not rely on the module for security or persistence.",
    ),
    group(
        "tls-protocols tls-ciphers tls-ciphersuites",
        "annulet always accepts TLS 1.2 and 1.3, with AES-GCM or ChaCha20-Poly1305. If your security policy allows these versions and \
         ciphers, remove the line.",
    ),
    group(
        "tls-ca-cert-dir",
        "Put the CA certificates into one file, and name it with `tls-ca-cert-file`.",
    ),
    group(
        "tls-key-file-pass",
        "annulet cannot read a TLS private key that has a passphrase. Decrypt the key into a file that no other user can read.",
    ),
    group(
        "tls-auth-clients-user",
        "A client cannot log in as an ACL user with its TLS certificate. Give each user a password, and let clients send AUTH.",
    ),
];

/// Returns whether a directive of [`REFUSED`] has a value that can be ignored safely.
pub(super) fn is_harmless(directive: &Directive) -> bool {
    let text = directive.arguments.join(" ").to_ascii_lowercase();
    let first_word = text.split(' ').next().unwrap_or_default();
    match &*directive.name {
        _ if text.is_empty() => true,
        // MODULE exists, but it cannot load a module.
        "rename-command" => {
            first_word == "module" || annulet_commands::unsupported_reason(first_word).is_some()
        }
        "databases" | "cluster-databases" => {
            text.parse().is_ok_and(|count: u8| count <= annulet_ring::DATABASES)
        }
        "replicaof" | "slaveof" => text == "no one",
        // The packages of Redis 8 and Valkey load these modules, which only add commands. Each of those commands gets an error.
        "loadmodule" => {
            let file = first_word.rsplit('/').next().unwrap_or_default();
            let of_redis = ["redisbloom.so", "redisearch.so", "redistimeseries.so", "rejson.so"];
            let of_valkey = ["libjson.so", "libsearch.so", "libvalkey_bloom.so"];
            of_redis.contains(&file) || of_valkey.contains(&file)
        }
        "tls-protocols" => text.contains("tlsv1.2"),
        "tls-auth-clients-user" => text == "off",
        _ => false,
    }
}

/// The thresholds of Redis's encodings. Most are settings too, but only so that CONFIG GET can show them.
pub(super) const ENCODINGS: DirectiveGroup = group(
    "hash-max-* list-max-* list-compress-depth set-max-* zset-max-* hll-sparse-max-bytes stream-node-max-bytes hash-seed",
    "annulet chooses the encoding of each value by itself.",
);

/// Directives that have no effect. A node lists them at its start.
pub(in crate::config) const IGNORED: &[DirectiveGroup] = &[
    group(
        "daemonize pidfile supervised set-proc-title proc-title-template",
        "annulet stays in the foreground. Run it with a service manager such as systemd.",
    ),
    group(
        "logfile log-format log-timestamp-format syslog-* crash-* always-show-logo ignore-warnings hide-user-data-from-log",
        "annulet logs to standard error.",
    ),
    group("unixsocket* rdma-* mptcp", "Clients connect over TCP, to the address in `listen`."),
    group(
        "tcp-backlog tcp-keepalive bind-source-addr socket-mark-id max-new-*",
        "You cannot change the socket options. To disconnect idle clients, set `timeout`.",
    ),
    group(
        "dbfilename rdb*",
        "A node saves its keys in annulet's own format instead of RDB. `annulet backup` writes an RDB file, and `annulet restore` loads \
         one.",
    ),
    group(
        "appendfilename appenddirname aof-* auto-aof-rewrite-percentage no-appendfsync-on-rewrite",
        "A node with a data directory logs every write, and compacts the log by itself. Tune that with `fsync` and `compaction-min-size`.",
    ),
    group(
        "stop-writes-on-bgsave-error",
        "If a node cannot write to its data directory, it always refuses write commands.",
    ),
    group(
        "shutdown-*",
        "On SIGTERM, a node with a data directory syncs its log to disk and exits. A node without a data directory has \
         `drain-timeout-s` seconds to move its keys to other nodes.",
    ),
    group(
        "masterauth masteruser primaryauth primaryuser",
        "Nodes authenticate each other with a shared password, which they read from the file that `secret-file` names.",
    ),
    group(
        "cluster-announce-* replica-announce* slave-announce-* cluster-preferred-endpoint-type",
        "Set `announce` to the address at which clients and other nodes reach this node.",
    ),
    group(
        "min-replicas-max-lag min-slaves-max-lag repl-timeout",
        "Use `replica-timeout-ms` to set how long a node waits for a replica that does not answer.",
    ),
    group(
        "repl-* replica-* slave-* dual-channel-replication-enabled propagation-error-behavior",
        "The NameNode manages replication. On the NameNode, set `replicas` to the number of replicas, and `replication` to `sync` or \
         `async`.",
    ),
    group("cluster-node-timeout", "Set `cluster-node-timeout` on the NameNode."),
    group(
        "cluster-* slot-migration-*",
        "Clustering is always on. Redis Cluster clients connect to a separate port (`cluster-listen`), by default the client port plus \
         100.",
    ),
    group(
        "client-output-buffer-limit client-query-buffer-limit proto-max-bulk-len",
        "The setting `maxmemory-clients` limits the buffers of all clients together.",
    ),
    group(
        "lfu-* maxmemory-eviction-tenacity",
        "Tune eviction with `maxmemory-policy` and `maxmemory-samples`.",
    ),
    group(
        "lazyfree-* activedefrag active-* activerehashing hz dynamic-hz jemalloc-bg-thread disable-thp",
        "Expiry, freeing memory and defragmentation are automatic, and you cannot tune them.",
    ),
    ENCODINGS,
    group(
        "io-threads-* events-per-io-thread prefetch-batch-max-size lookahead",
        "annulet has no separate I/O threads. Use `threads` to set the number of threads that serve clients.",
    ),
    group(
        "oom-score-adj* server-cpulist bio-cpulist bgsave-cpulist",
        "Set the OOM score and the CPU affinity in your service manager, such as with `OOMScoreAdjust=` and `CPUAffinity=` in systemd.",
    ),
    group(
        "latency-tracking* commandlog-* slowlog-entry-* key-memory-histograms",
        "Latency is always tracked. The slow log has the settings `slowlog-log-slower-than` and `slowlog-max-len`.",
    ),
    group(
        "tls-replication tls-cluster tls-client-*",
        "When TLS is on, the connections between nodes use TLS too. A node uses the same certificate for clients and for other nodes.",
    ),
    group(
        "tls-session-* tls-prefer-server-ciphers tls-dh-params-file tls-auto-reload-interval",
        "You cannot change these TLS options. A node reloads its certificate when the file changes.",
    ),
    group(
        "acl-pubsub-default",
        "A new ACL user has no access to Pub/Sub channels. To let a user access all channels, add the rule `allchannels`.",
    ),
    group("sanitize-dump-payload", "RESTORE always checks its payload."),
    group(
        "enable-debug-command enable-module-command enable-protected-configs",
        "Clients can never run DEBUG, load a module, or change a file path with CONFIG SET.",
    ),
    group("import-mode", "To copy the data of another server into annulet, run `annulet import`."),
    group(
        "search-* search.* json.* bf-* bf.* cf-* ts-* vset-* array-* stream-idmp-* gopher-enabled locale-collate lua-replicate-commands \
         lua-enable-* extended-redis-compatibility",
        "annulet does not have this feature.",
    ),
];
