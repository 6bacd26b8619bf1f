//! The commands without keys for which the DataNode has steps of its own.

/// Identifies a command without keys that needs more than a call of its function, for example an answer from other nodes.
///
/// A command that is added here gets one case in `session/commands/keyless.rs` of the DataNode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeCommand {
    /// WAIT: waits for the replicas of the slots that the connection has written to.
    Wait,
    /// WAITAOF: waits for the disks of the slots that the connection has written to.
    WaitAof,
    /// INFO: asks other nodes for the sizes of their unsharded databases.
    Info,
    /// MONITOR: subscribes the connection to the commands of all clients.
    Monitor,
    /// SELECT: is shown to monitors in the database that it selects.
    Select,
    /// RESET: ends the transaction, the subscriptions and the tracking of the connection.
    Reset,
    /// QUIT: ends the transaction and the subscriptions of the connection.
    Quit,
    /// CLIENT UNPAUSE: ends a pause, and is never delayed by one.
    Unpause,
    /// CLIENT TRACKING: waits until the other nodes know the connection's options.
    Tracking,
    /// CLIENT CACHING: decides whether the connection's next read is tracked.
    Caching,
    /// CLIENT KILL: waits until the blocking commands that it cancels have ended.
    Kill,
    /// CLIENT UNBLOCK: waits like CLIENT KILL, and answers 0 if the command has ended in another way.
    Unblock,
    /// ACL SETUSER, DELUSER, LOAD and SAVE: run one at a time on each node.
    ChangeUsers,
    /// A command such as SAVE or CONFIG SET. Its function asks the [`Server`](crate::Server) for an action that takes time, and the
    /// reply waits for that action.
    Deferred,
    /// SCRIPT LOAD: stores the script on all nodes.
    ScriptLoad,
    /// SCRIPT EXISTS: also asks the other nodes for the scripts.
    ScriptExists,
    /// SCRIPT FLUSH: removes the scripts from all nodes.
    ScriptFlush,
    /// SCRIPT KILL: ends the busy scripts on all nodes.
    ScriptKill,
    /// FUNCTION KILL: ends the busy functions on all nodes.
    FunctionKill,
    /// FUNCTION STATS: asks all nodes for their running functions.
    FunctionStats,
    /// FUNCTION LOAD: adds a library on all nodes.
    FunctionLoad,
    /// FUNCTION RESTORE: adds or replaces libraries on all nodes.
    FunctionRestore,
    /// FUNCTION DELETE: removes a library from all nodes.
    FunctionDelete,
    /// FUNCTION FLUSH: removes all libraries from all nodes.
    FunctionFlush,
}
