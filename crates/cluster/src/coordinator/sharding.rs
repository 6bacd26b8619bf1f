//! Decides which databases are sharded (docs/decisions/0088).

use annulet_ring::ShardedDatabases;

use super::Coordinator;
use super::plan::BootstrapState;
use crate::settings::SHARDED_DATABASES;

impl Coordinator {
    /// Stores the modes of a new cluster. This happens with its first member, so that a rebuild can learn them from any node (R10).
    pub(super) fn store_initial_modes(&mut self) {
        let sharded = self.options.sharded_databases;
        if sharded != self.settings.sharded_databases() {
            self.settings.set_reserved(SHARDED_DATABASES, sharded.to_string(), self.version + 1);
            self.publish_settings();
        }
    }

    /// Logs a warning if the NameNode of an existing cluster was started with other modes than that cluster has.
    pub(super) fn log_ignored_modes(&mut self) {
        let wanted = self.options.sharded_databases;
        let stored = self.settings.sharded_databases();
        let is_known = self.bootstrap == BootstrapState::Done && !self.is_rebuilding();
        if is_known && wanted != stored && wanted != ShardedDatabases::default() {
            self.log_warning(format!(
                "sharded_databases = \"{wanted}\" applies only to a new cluster; this one keeps \"{stored}\". Use \"annulet shard\" or \"annulet unshard\" to change a database"
            ));
        }
    }
}
