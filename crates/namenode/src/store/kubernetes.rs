//! The [log](super::log) in Secrets of the Kubernetes API (docs/internals/namenode.md#in-the-kubernetes-api).
//!
//! The API can make a write depend only on the version of the object that it changes. So one Secret, the *head*, is both the commit
//! point and the fence. It names the leader that may write, has the groups since the last checkpoint, and says where that checkpoint
//! is. A new leader first writes its name into the head, which fails every write that an earlier leader still has on its way.
//!
//! A checkpoint may be larger than a Secret, so it is cut into *parts*. There are two *banks* of Secrets for the parts. A new checkpoint
//! goes to the bank that the head does not name, and counts once the head names it.

use std::fmt::Display;
use std::sync::Arc;

use annulet_net::random;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::log::{LogAppend, LogStorage, StateId, parse_head};
use super::{FORMAT, StoreError, StoreService};
use crate::RemoteError;
use crate::kubernetes::{
    KubernetesApi, KubernetesObject, ObjectDetail, ObjectKind, ObjectRef, secret_value,
};
use crate::publisher::json;

/// The largest part of a checkpoint, in bytes. A Secret holds 1 MiB.
const PART_BYTES_MAX: usize = 1_000_000;
/// The number of Secrets in each bank. The Role of the Helm chart names as many.
const PARTS_MAX: usize = 32;
/// The largest length of the groups in the head, in bytes. Every commit writes them all again.
const GROUPS_BYTES_MAX: usize = 32 << 10;

/// The label whose value is the name of the store, on all its objects.
const STORE_LABEL: &str = "annulet/store";
/// The annotation of the head that has the [`SecretHead`] as JSON.
const HEAD_ANNOTATION: &str = "annulet/head";
/// The annotation of a part that has the [`Checkpoint::id`].
const CHECKPOINT_ANNOTATION: &str = "annulet/checkpoint";
/// The key of the bytes in the head and in a part.
const LOG_KEY: &str = "log";
/// The key of the fingerprint of the cluster secret, in a Secret of its own.
pub(crate) const FINGERPRINT_KEY: &str = "fingerprint";

/// The objects of one store.
#[derive(Debug, Clone)]
pub(crate) struct StoreObjects {
    pub(crate) api: Arc<dyn KubernetesApi>,
    /// The name of the Lease and of the head, and the prefix of all other names.
    pub(crate) name: String,
}

impl StoreObjects {
    pub(crate) fn lease(&self) -> ObjectRef {
        ObjectRef { kind: ObjectKind::Lease, name: self.name.clone() }
    }

    pub(crate) fn head(&self) -> ObjectRef {
        self.secret("")
    }

    pub(crate) fn fingerprint(&self) -> ObjectRef {
        self.secret("-fingerprint")
    }

    fn part(&self, bank: Bank, number: usize) -> ObjectRef {
        self.secret(&format!("-{}{number}", if bank == Bank::A { 'a' } else { 'b' }))
    }

    fn secret(&self, suffix: &str) -> ObjectRef {
        ObjectRef { kind: ObjectKind::Secret, name: format!("{}{suffix}", self.name) }
    }

    /// Reads an object, and creates an empty one if it is missing.
    pub(crate) fn get_or_create(
        &self,
        object: &ObjectRef,
        detail: ObjectDetail,
    ) -> Result<KubernetesObject, RemoteError> {
        match self.api.get(object, detail)? {
            Some(found) => Ok(found),
            None => self.api.create_empty(object, json!({ STORE_LABEL: self.name })),
        }
    }

    /// Reads the head without its groups, and returns it with its version; `None` if it is missing or empty.
    pub(crate) fn read_head(&self) -> Result<Option<(SecretHead, String)>, StoreError> {
        let Some(secret) = self.api.get(&self.head(), ObjectDetail::Metadata)? else {
            return Ok(None);
        };
        Ok(self.parse_head(&secret)?.map(|head| (head, secret.version)))
    }

    /// Returns whether a random part of the checkpoint that `head` names is missing or replaced. Returns false before the first commit of the
    /// head's writer, which replaces such a checkpoint.
    pub(crate) fn lacks_sampled_part(&self, head: &SecretHead) -> Result<bool, StoreError> {
        let Checkpoint { ref id, bank, parts } = head.checkpoint;
        match (random::u64() as usize).checked_rem(parts).filter(|_| head.commits > 0) {
            Some(number) => {
                let part = self.api.get(&self.part(bank, number), ObjectDetail::Metadata)?;
                let is_intact =
                    part.is_some_and(|it| it.annotation(CHECKPOINT_ANNOTATION) == Some(id));
                // Two checkpoints since the head was read would have replaced the part too.
                Ok(!is_intact && self.read_head()?.is_none_or(|(now, _)| now == *head))
            }
            None => Ok(false),
        }
    }

    fn parse_head(&self, secret: &KubernetesObject) -> Result<Option<SecretHead>, StoreError> {
        let parse = |text: &str| {
            parse_head(StoreService::Kubernetes, text.as_bytes(), |reason| self.corrupt(&reason))
        };
        secret.annotation(HEAD_ANNOTATION).map(parse).transpose()
    }

    /// Returns the command that deletes the objects that `selection` names.
    pub(crate) fn delete_command(&self, selection: &str) -> String {
        format!("kubectl -n {} delete {selection}", self.api.namespace())
    }

    fn deletion_step(&self) -> String {
        let selection = format!("secrets,leases -l {STORE_LABEL}={}", self.name);
        format!("run \"{}\"", self.delete_command(&selection))
    }

    fn corrupt(&self, reason: &dyn Display) -> StoreError {
        StoreError::SharedCorrupt {
            location: format!("the store in the {}", self.head()),
            reason: reason.to_string(),
            remedy: format!("{} to give the NameNodes an empty store", self.deletion_step()),
        }
    }
}

/// Returns the holder of a Lease; `None` if it is free.
pub(crate) fn lease_holder(lease: &KubernetesObject) -> Option<&str> {
    lease.json["spec"]["holderIdentity"].as_str().filter(|it| !it.is_empty())
}

/// What the head says besides its groups. No two writes have the same value, unless one repeats the other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SecretHead {
    format: u32,
    /// The leader that may write, as the Lease names it.
    pub(crate) writer: String,
    /// The number of groups that this leader has committed.
    commits: u64,
    /// The state that the log leads to; `None` before the first commit.
    pub(crate) state: Option<StateId>,
    checkpoint: Checkpoint,
    /// The length of the groups, in bytes.
    groups_bytes: usize,
}

/// Where a checkpoint is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Checkpoint {
    /// The writer and the number of the commit. Each part has it too.
    id: String,
    bank: Bank,
    parts: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Bank {
    A,
    /// The default, so that the first checkpoint goes to the other bank.
    #[default]
    B,
}

/// The log of one leader.
#[derive(Debug)]
pub(crate) struct KubernetesLog {
    objects: StoreObjects,
    /// The head as this leader has last written it.
    head: SecretHead,
    /// The version of the Secret with that head.
    version: String,
    /// The groups since the checkpoint; `None` if there is no checkpoint that can be read.
    groups: Option<Vec<u8>>,
}

impl KubernetesLog {
    /// Creates the log of the leader that holds the Lease as `writer`.
    pub(crate) fn new(objects: StoreObjects, writer: String) -> Self {
        let head = SecretHead { format: FORMAT, writer, ..SecretHead::default() };
        Self { objects, head, version: String::new(), groups: None }
    }

    /// Makes this leader the writer in the head, and returns the Secret as it was just before.
    fn claim_head(&mut self) -> Result<KubernetesObject, StoreError> {
        let objects = &self.objects;
        loop {
            let secret = objects.get_or_create(&objects.head(), ObjectDetail::Full)?;
            let found = objects.parse_head(&secret)?.unwrap_or_default();
            // The Lease is read after the head. So a leader that was paused here cannot take the head from its successor.
            let lease = objects.api.get(&objects.lease(), ObjectDetail::Full)?;
            if lease.as_ref().and_then(lease_holder) != Some(&self.head.writer) {
                return Err(StoreError::Fenced);
            }
            let head = SecretHead {
                format: FORMAT,
                writer: self.head.writer.clone(),
                commits: 0,
                ..found
            };
            // The patch fails if the former leader has written since the read.
            if let Some(version) =
                objects.api.patch(&objects.head(), &secret.version, head_patch(&head))?
            {
                (self.head, self.version) = (head, version);
                return Ok(secret);
            }
        }
    }

    /// Reads the checkpoint that the head names; `None` if a part was deleted or replaced.
    fn read_checkpoint(&self) -> Result<Option<Vec<u8>>, StoreError> {
        let Checkpoint { id, bank, parts } = &self.head.checkpoint;
        let mut bytes = Vec::new();
        for number in 0..*parts {
            let object = self.objects.part(*bank, number);
            let part = self.objects.api.get(&object, ObjectDetail::Full)?;
            let part = part.filter(|it| it.annotation(CHECKPOINT_ANNOTATION) == Some(id));
            let Some(part) = part.and_then(|it| it.data(LOG_KEY)) else {
                tracing::warn!(
                    "the {object} was deleted or replaced, so the store counts as empty"
                );
                return Ok(None);
            };
            bytes.extend(part);
        }
        Ok(Some(bytes))
    }

    /// Reads the head again, and returns whether it is `next`: then an earlier try, which got no answer, has committed the group.
    /// The version alone does not show a new leader, since it also changes when a tool adds a label.
    ///
    /// # Errors
    /// [`StoreError::Fenced`] if the head is neither `next` nor the last one of this leader.
    fn is_committed(&mut self, next: &SecretHead) -> Result<bool, StoreError> {
        let found = self.objects.read_head()?;
        let is_ours = |head: &SecretHead| [&self.head, next].contains(&head);
        let (head, version) = found.filter(|(head, _)| is_ours(head)).ok_or(StoreError::Fenced)?;
        let is_committed = head == *next;
        self.version = version;
        Ok(is_committed)
    }

    /// Writes the parts of the checkpoint that `next` names, and then the head.
    fn commit_checkpoint(&mut self, next: &SecretHead, bytes: &[u8]) -> Result<(), StoreError> {
        let Checkpoint { id, bank, parts } = &next.checkpoint;
        let mut targets = Vec::new();
        for object in (0..*parts).map(|number| self.objects.part(*bank, number)) {
            targets.push((
                self.objects.get_or_create(&object, ObjectDetail::Metadata)?.version,
                object,
            ));
        }
        // The head is checked after the versions were read. A later leader writes a part before it names it, and so changes its
        // version. Therefore none of the writes below can change a part of a committed checkpoint.
        if self.is_committed(next)? {
            return Ok(());
        }
        for ((version, object), part) in targets.into_iter().zip(bytes.chunks(PART_BYTES_MAX)) {
            let patch = json!({
                "metadata": { "annotations": { CHECKPOINT_ANNOTATION: id } },
                "data": { LOG_KEY: secret_value(part) },
            });
            if self.objects.api.patch(&object, &version, patch)?.is_none() {
                return Err(changed_meanwhile(&object));
            }
        }
        self.commit_head(next, &[])
    }

    fn commit_head(&mut self, next: &SecretHead, groups: &[u8]) -> Result<(), StoreError> {
        let mut patch = head_patch(next);
        patch["data"] = json!({ LOG_KEY: secret_value(groups) });
        let object = self.objects.head();
        for _ in 0..2 {
            if let Some(version) = self.objects.api.patch(&object, &self.version, patch.clone())? {
                self.version = version;
                return Ok(());
            }
            if self.is_committed(next)? {
                return Ok(());
            }
        }
        Err(changed_meanwhile(&object))
    }
}

impl LogStorage for KubernetesLog {
    /// The API server is shared with everything else in its cluster, and sends each write to all that watch Secrets.
    const WRITE_INTERVAL_MS: u64 = 50;

    fn read(&mut self) -> Result<Option<(Vec<u8>, StateId)>, StoreError> {
        let secret = self.claim_head()?;
        let Some(state) = self.head.state.clone() else { return Ok(None) };
        let groups = secret.data(LOG_KEY).unwrap_or_default();
        if groups.len() != self.head.groups_bytes {
            return Err(self.corrupt(&"its data does not match its annotation"));
        }
        let Some(mut bytes) = self.read_checkpoint()? else { return Ok(None) };
        bytes.extend(&groups);
        self.groups = Some(groups);
        Ok(Some((bytes, state)))
    }

    /// The head and the groups here change only when the commit is confirmed, so a retry writes the same bytes to the same Secrets.
    fn append(&mut self, append: &LogAppend<'_>) -> Result<(), StoreError> {
        let state = Some(StateId::of(append.after));
        let mut next = SecretHead { commits: self.head.commits + 1, state, ..self.head.clone() };
        let has_room = |groups: &&[u8]| groups.len() + append.group.len() <= GROUPS_BYTES_MAX;
        let groups = self.groups.as_deref().filter(has_room).map(|it| [it, append.group].concat());
        next.groups_bytes = groups.as_ref().map_or(0, Vec::len);
        match &groups {
            Some(groups) => self.commit_head(&next, groups)?,
            None => {
                let bytes = json(&append.after.to_decisions());
                next.checkpoint = Checkpoint {
                    id: format!("{}/{}", next.writer, next.commits),
                    bank: if self.head.checkpoint.bank == Bank::A { Bank::B } else { Bank::A },
                    parts: bytes.len().div_ceil(PART_BYTES_MAX),
                };
                if next.checkpoint.parts > PARTS_MAX {
                    return Err(too_large(bytes.len()));
                }
                self.commit_checkpoint(&next, &bytes)?;
            }
        }
        (self.head, self.groups) = (next, Some(groups.unwrap_or_default()));
        Ok(())
    }

    fn corrupt(&self, reason: &dyn Display) -> StoreError {
        self.objects.corrupt(reason)
    }

    fn deletion_step(&self) -> String {
        self.objects.deletion_step()
    }
}

fn head_patch(head: &SecretHead) -> serde_json::Value {
    json!({ "metadata": { "annotations": { HEAD_ANNOTATION: String::from_utf8_lossy(&json(head)) } } })
}

fn changed_meanwhile(object: &ObjectRef) -> StoreError {
    RemoteError::Unavailable(format!("the {object} has changed while it was written")).into()
}

fn too_large(bytes: usize) -> StoreError {
    let bytes_max = PARTS_MAX * PART_BYTES_MAX;
    let text = format!(
        "the state has {bytes} bytes, and the store in the Kubernetes API holds {bytes_max}; use etcd, or shorter ids for the DataNodes"
    );
    RemoteError::Misconfigured(text).into()
}

#[cfg(test)]
mod tests;
