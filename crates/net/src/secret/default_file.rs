//! The default cluster secret: a random text in a file that only one user of the machine can read.
//!
//! The file is `~/.annulet/secret`. A user who cannot write there has `annulet-UID/secret` in the directory for temporary files. The
//! first server creates the file, and all later servers and administrative commands of the same user read it.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::{Secret, SecretError};
use crate::random;

const FILE_NAME: &str = "secret";

/// Returns the default secret of this user; `None` if no server has created it.
///
/// # Errors
/// When the file exists and cannot be used.
pub fn load() -> Result<Option<Secret>, SecretError> {
    find(&directories())?.as_deref().map(Secret::from_file).transpose()
}

/// Returns the default secret of this user, and creates it if it is missing.
///
/// # Errors
/// When the file cannot be created, or exists and cannot be used.
pub fn load_or_create() -> Result<Secret, SecretError> {
    Secret::from_file(&find_or_create(&directories())?)
}

fn user_id() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Returns the directories that may have the file, the preferred one first.
fn directories() -> Vec<PathBuf> {
    // `sudo` may leave another user's HOME in the environment. A directory of root there would lock that user out.
    let is_own = |home: &PathBuf| fs::metadata(home).is_ok_and(|it| it.uid() == user_id());
    let home = std::env::home_dir().filter(|it| it.is_absolute()).filter(is_own);
    let temporary = std::env::temp_dir().join(format!("annulet-{}", user_id()));
    home.map(|it| it.join(".annulet")).into_iter().chain([temporary]).collect()
}

/// Checks that no other user can put a secret into a directory.
fn check_directory(directory: &Path) -> io::Result<()> {
    // Another user could turn a link of their own to another directory after the check.
    let link = fs::symlink_metadata(directory)?;
    let target = fs::metadata(directory)?;
    match link.uid() == user_id() && target.uid() == user_id() && target.mode() & 0o022 == 0 {
        true => Ok(()),
        false => Err(io::Error::other("another user owns it, or may write to it")),
    }
}

/// Returns the first file that exists in a directory of this user.
fn find(directories: &[PathBuf]) -> Result<Option<PathBuf>, SecretError> {
    for directory in directories {
        let path = directory.join(FILE_NAME);
        let Ok(file) = fs::metadata(&path) else { continue };
        match check_directory(directory) {
            Ok(()) if file.mode() & 0o077 == 0 => return Ok(Some(path)),
            Ok(()) => return Err(SecretError::Exposed(path)),
            Err(error) => {
                tracing::warn!(
                    "the secret in {} is ignored: {error}; to use it, let only this user write to that directory",
                    directory.display()
                )
            }
        }
    }
    Ok(None)
}

fn find_or_create(directories: &[PathBuf]) -> Result<PathBuf, SecretError> {
    if let Some(path) = find(directories)? {
        return Ok(path);
    }
    let mut reasons = Vec::new();
    for directory in directories {
        match create(directory) {
            Ok(path) => return Ok(path),
            Err(error) => reasons.push(format!("{}: {error}", directory.display())),
        }
    }
    Err(SecretError::NoDefault(reasons.join("; ")))
}

/// Creates the file in a directory, unless another process is faster. The file is complete from the moment that it has its name.
fn create(directory: &Path) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    check_directory(directory)?;
    let path = directory.join(FILE_NAME);
    let temporary = path.with_extension(format!("{:x}.tmp", random::u64()));
    let write = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
        writeln!(file, "{:032x}{:032x}", random::u128(), random::u128())?;
        file.sync_all()?;
        // Unlike a rename, a link does not replace the secret that another process already uses.
        fs::hard_link(&temporary, &path)?;
        File::open(directory)?.sync_all()
    };
    let written = write();
    // Fails only if the file was not created.
    let _ = fs::remove_file(&temporary);
    match written {
        Ok(()) => tracing::info!("created the cluster secret in {}", path.display()),
        Err(_) if path.is_file() => {}
        Err(error) => return Err(error),
    }
    Ok(path)
}

#[cfg(test)]
#[cfg(not(annulet_sim))]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::sync::Barrier;

    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn servers_that_start_together_get_one_secret_that_only_their_user_reads() {
        let home = tempfile::tempdir().unwrap();
        let directories = [home.path().join(".annulet")];
        assert_eq!(find(&directories), Ok(None));
        let barrier = Barrier::new(8);
        let start = || {
            barrier.wait();
            Secret::read(&find_or_create(&directories).unwrap()).unwrap()
        };
        let secrets = std::thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(start)).map(|it| it.join().unwrap())
        });
        assert!(secrets.iter().all(|it| *it == secrets[0]));
        let path = find(&directories).unwrap().unwrap();
        assert_eq!(fs::metadata(path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(&directories[0]).unwrap().count(), 1);
    }

    #[test]
    fn a_home_that_cannot_be_written_gives_way_to_the_next_directory() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("file"), "").unwrap();
        let directories = [root.path().join("file/.annulet"), root.path().join("temporary")];
        let path = find_or_create(&directories).unwrap();
        assert!(path.starts_with(&directories[1]));
        assert_eq!(find(&directories), Ok(Some(path)));
        let error = find_or_create(&directories[..1]).unwrap_err().to_string();
        assert!(error.contains("file/.annulet") && error.contains("ANNULET_SECRET"), "{error}");
    }

    #[test]
    fn a_secret_that_others_can_read_or_replace_is_not_used() {
        let root = tempfile::tempdir().unwrap();
        let directories = [root.path().join("temporary")];
        let path = find_or_create(&directories).unwrap();
        set_mode(&path, 0o640);
        assert_eq!(find_or_create(&directories), Err(SecretError::Exposed(path)));
        set_mode(&directories[0], 0o777);
        assert_eq!(find(&directories), Ok(None));
        assert!(matches!(find_or_create(&directories), Err(SecretError::NoDefault(_))));
    }
}
