//! Encodes and decodes control messages: a verb and a JSON body.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    AbortCause, AttemptId, Config, HealthProblem, Load, MalformedMessage, Refusal, SlotsAtEpoch,
    ToNameNode, ToNode,
};
use crate::settings::Settings;
use annulet_ring::{Generation, NodeId, NodeRef, SlotSet};

/// The longest part of an unknown verb that is shown.
const VERB_SHOWN_CHARS_MAX: usize = 32;

#[derive(Serialize, Deserialize)]
struct HeartbeatBody {
    sequence: u64,
    version: u64,
    load: Load,
}

#[derive(Serialize, Deserialize)]
struct CommitBody {
    attempt: AttemptId,
    target: NodeRef,
    slots: Vec<SlotsAtEpoch>,
}

#[derive(Serialize, Deserialize)]
struct AbortBody {
    attempt: AttemptId,
    reason: String,
    cause: AbortCause,
}

#[derive(Serialize, Deserialize)]
struct QueryBody {
    attempt: AttemptId,
    slots: Vec<SlotsAtEpoch>,
}

#[derive(Serialize, Deserialize)]
struct RemoveReplicaBody {
    replica: NodeRef,
    slots: SlotSet,
    reason: String,
}

#[derive(Serialize, Deserialize)]
struct LeaveBody {
    stay: bool,
}

#[derive(Serialize, Deserialize)]
struct ConfigChangeBody {
    number: u64,
    settings: BTreeMap<String, String>,
    base_version: u64,
}

#[derive(Serialize, Deserialize)]
struct ConfigChangedBody {
    number: u64,
    refused: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct WelcomeBody {
    cluster_id: String,
    generation: Generation,
    hash_seed: u64,
    heartbeat_ms: u64,
    config: Option<Config>,
}

#[derive(Serialize, Deserialize)]
struct RefusedBody {
    refusal: Refusal,
    reason: String,
}

#[derive(Serialize, Deserialize)]
struct GrantBody {
    sequence: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    problem: Option<HealthProblem>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    suspects: Vec<NodeId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unavailable: Vec<NodeId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    database_to_shard: Option<u8>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    fenced: Vec<NodeRef>,
}

#[derive(Serialize, Deserialize)]
struct LeavingBody {
    refused: Option<String>,
    stay: bool,
    #[serde(default)]
    evicts_bytes: u64,
}

#[derive(Serialize, Deserialize)]
struct SlotsBody {
    slots: SlotSet,
}

#[derive(Serialize, Deserialize)]
struct EmptyBody {}

impl Config {
    /// Returns the configuration as JSON.
    pub fn encode(&self) -> String {
        json(self)
    }

    /// Decodes what [`encode`](Self::encode) has returned.
    ///
    /// # Errors
    /// When the JSON is no configuration.
    pub fn decode(json: &[u8]) -> Result<Self, MalformedMessage> {
        parse(b"CONFIG", json)
    }
}

impl Settings {
    /// Returns the settings as JSON.
    pub fn encode(&self) -> String {
        json(self)
    }

    /// Decodes what [`encode`](Self::encode) has returned.
    ///
    /// # Errors
    /// When the JSON does not hold settings.
    pub fn decode(json: &[u8]) -> Result<Self, MalformedMessage> {
        parse(b"SETTINGS", json)
    }
}

impl ToNameNode {
    /// Returns the verb and the JSON body.
    pub fn encode(&self) -> (&'static str, String) {
        match self.clone() {
            Self::Register(registration) => ("REGISTER", json(&registration)),
            Self::Heartbeat { sequence, version, load } => {
                ("HEARTBEAT", json(&HeartbeatBody { sequence, version, load }))
            }
            Self::Commit { attempt, target, slots } => {
                ("COMMIT", json(&CommitBody { attempt, target, slots }))
            }
            Self::Abort { attempt, reason, cause } => {
                ("ABORT", json(&AbortBody { attempt, reason, cause }))
            }
            Self::Query { attempt, slots } => ("QUERY", json(&QueryBody { attempt, slots })),
            Self::RemoveReplica { replica, slots, reason } => {
                ("REMOVE_REPLICA", json(&RemoveReplicaBody { replica, slots, reason }))
            }
            Self::Leave { stay } => ("LEAVE", json(&LeaveBody { stay })),
            Self::Change { number, settings, base_version } => {
                ("CHANGE", json(&ConfigChangeBody { number, settings, base_version }))
            }
            Self::RestoredCopies { slots } => ("RESTORED_COPIES", json(&SlotsBody { slots })),
        }
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// When the verb is unknown or the body is not valid.
    pub fn decode(verb: &[u8], body: &[u8]) -> Result<Self, MalformedMessage> {
        Ok(match verb {
            b"REGISTER" => Self::Register(parse(verb, body)?),
            b"HEARTBEAT" => {
                let HeartbeatBody { sequence, version, load } = parse(verb, body)?;
                Self::Heartbeat { sequence, version, load }
            }
            b"COMMIT" => {
                let CommitBody { attempt, target, slots } = parse(verb, body)?;
                Self::Commit { attempt, target, slots }
            }
            b"ABORT" => {
                let AbortBody { attempt, reason, cause } = parse(verb, body)?;
                Self::Abort { attempt, reason, cause }
            }
            b"QUERY" => {
                let QueryBody { attempt, slots } = parse(verb, body)?;
                Self::Query { attempt, slots }
            }
            b"REMOVE_REPLICA" => {
                let RemoveReplicaBody { replica, slots, reason } = parse(verb, body)?;
                Self::RemoveReplica { replica, slots, reason }
            }
            b"LEAVE" => Self::Leave { stay: parse::<LeaveBody>(verb, body)?.stay },
            b"CHANGE" => {
                let ConfigChangeBody { number, settings, base_version } = parse(verb, body)?;
                Self::Change { number, settings, base_version }
            }
            b"RESTORED_COPIES" => {
                Self::RestoredCopies { slots: parse::<SlotsBody>(verb, body)?.slots }
            }
            _ => return Err(bad(verb, "no such verb")),
        })
    }
}

impl ToNode {
    /// Returns the verb and the JSON body.
    pub fn encode(&self) -> (&'static str, String) {
        match self.clone() {
            Self::Welcome { cluster_id, generation, hash_seed, heartbeat_ms, config } => (
                "WELCOME",
                json(&WelcomeBody { cluster_id, generation, hash_seed, heartbeat_ms, config }),
            ),
            Self::Refused { refusal, reason } => {
                ("REFUSED", json(&RefusedBody { refusal, reason }))
            }
            Self::Config(config) => ("CONFIG", json(&config)),
            Self::Migrate(order) => ("MOVE", json(&order)),
            Self::Grant { sequence, problem, suspects, unavailable, database_to_shard, fenced } => {
                (
                    "GRANT",
                    json(&GrantBody {
                        sequence,
                        problem,
                        suspects,
                        unavailable,
                        database_to_shard,
                        fenced,
                    }),
                )
            }
            Self::Leaving { refused, stay, evicts_bytes } => {
                ("LEAVING", json(&LeavingBody { refused, stay, evicts_bytes }))
            }
            Self::Changed { number, refused } => {
                ("CHANGED", json(&ConfigChangedBody { number, refused }))
            }
            Self::ListRestored => ("LIST_RESTORED", json(&EmptyBody {})),
            Self::Discard { slots } => ("DISCARD", json(&SlotsBody { slots })),
            Self::Drained => ("DRAINED", json(&EmptyBody {})),
        }
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// When the verb is unknown or the body is not valid.
    pub fn decode(verb: &[u8], body: &[u8]) -> Result<Self, MalformedMessage> {
        Ok(match verb {
            b"WELCOME" => {
                let WelcomeBody { cluster_id, generation, hash_seed, heartbeat_ms, config } =
                    parse(verb, body)?;
                Self::Welcome { cluster_id, generation, hash_seed, heartbeat_ms, config }
            }
            b"REFUSED" => {
                let RefusedBody { refusal, reason } = parse(verb, body)?;
                Self::Refused { refusal, reason }
            }
            b"CONFIG" => Self::Config(parse(verb, body)?),
            b"MOVE" => Self::Migrate(parse(verb, body)?),
            b"GRANT" => {
                let GrantBody {
                    sequence,
                    problem,
                    suspects,
                    unavailable,
                    database_to_shard,
                    fenced,
                } = parse(verb, body)?;
                Self::Grant { sequence, problem, suspects, unavailable, database_to_shard, fenced }
            }
            b"LEAVING" => {
                let LeavingBody { refused, stay, evicts_bytes } = parse(verb, body)?;
                Self::Leaving { refused, stay, evicts_bytes }
            }
            b"CHANGED" => {
                let ConfigChangedBody { number, refused } = parse(verb, body)?;
                Self::Changed { number, refused }
            }
            b"LIST_RESTORED" => {
                parse::<EmptyBody>(verb, body)?;
                Self::ListRestored
            }
            b"DISCARD" => Self::Discard { slots: parse::<SlotsBody>(verb, body)?.slots },
            b"DRAINED" => {
                parse::<EmptyBody>(verb, body)?;
                Self::Drained
            }
            _ => return Err(bad(verb, "no such verb")),
        })
    }
}

fn json(body: &impl Serialize) -> String {
    serde_json::to_string(body).expect("our own messages have string keys only")
}

fn parse<T: DeserializeOwned>(verb: &[u8], body: &[u8]) -> Result<T, MalformedMessage> {
    serde_json::from_slice(body).map_err(|error| bad(verb, &error.to_string()))
}

fn bad(verb: &[u8], reason: &str) -> MalformedMessage {
    let verb = String::from_utf8_lossy(verb).chars().take(VERB_SHOWN_CHARS_MAX).collect();
    MalformedMessage { verb, reason: reason.to_owned() }
}

#[cfg(test)]
mod tests;
