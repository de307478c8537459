//! Keeps root from writing files into the log directories of another user, whose node could not
//! open them.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{self, Path};

use clap::Args;
use ottla_commands::failure::Failure;
use ottla_commands::refusal::NOT_ALLOWED;
use ottla_config::sources::builder::StartupConfig;
use ottla_storage::directory::{meta_properties, startup};

const ROOT: u32 = 0;

#[derive(Args, Clone, Debug, Default)]
pub struct OwnerCheck {
    /// As root, write into log directories of another user
    #[arg(long)]
    pub ignore_owner: bool,
}

impl OwnerCheck {
    pub fn check(&self, start: &StartupConfig) -> Result<(), Failure> {
        match warning(start).filter(|_| !self.ignore_owner) {
            Some(warning) => {
                let line = format!("{warning}, or add --ignore-owner if the node runs as root");
                Err(Failure::Request { code: NOT_ALLOWED, line })
            }
            None => Ok(()),
        }
    }
}

/// Any other user than root can write there only if the owner has allowed it.
pub fn warning(start: &StartupConfig) -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return None;
    }

    startup::paths(&start.config).iter().find_map(|directory| {
        let user = name_of(owner_of(directory).filter(|owner| *owner != ROOT)?);
        Some(format!(
            "{} belongs to the user {user}, who could not open the files that root writes there. \
             Run the command with `sudo -u '{user}'`",
            directory.display()
        ))
    })
}

/// Who has formatted the directory. Before that, who owns it, or the folder that it will be in.
fn owner_of(directory: &Path) -> Option<u32> {
    let file = path::absolute(directory).ok()?.join(meta_properties::FILE_NAME);
    file.ancestors().find_map(|path| fs::metadata(path).ok()).map(|found| found.uid())
}

/// A user that only a directory service knows is named by its id, as `sudo` takes it.
fn name_of(user: u32) -> String {
    let id = user.to_string();
    let accounts = fs::read_to_string("/etc/passwd").unwrap_or_default();

    let account = accounts.lines().find(|line| line.split(':').nth(2) == Some(&id));
    account.and_then(|line| line.split(':').next()).map_or(format!("#{id}"), str::to_owned)
}
