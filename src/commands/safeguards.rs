//! The flags that let a command take a step which `admin/safeguards` refuses.

use clap::Args;
use ottla_admin::safeguards::{self, AccessChange};
use ottla_admin::{Admin, Error};

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct InternalTopics {
    /// Delete an internal topic, too, although all groups, queues or transactions lose their state
    #[arg(long)]
    allow_internal: bool,
}

#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Lockout {
    /// Go on although no administrator with a password would be left
    #[arg(long)]
    allow_lockout: bool,
}

impl InternalTopics {
    pub fn check<'a>(self, deleted: impl IntoIterator<Item = &'a str>) -> Result<(), Error> {
        if self.allow_internal { Ok(()) } else { safeguards::check_not_internal(deleted) }
    }
}

impl Lockout {
    /// The check needs a broker. Whoever may use the controllers' listener can undo a lockout there.
    pub fn unless_at_controllers(self, is_to_controllers: bool) -> Lockout {
        Lockout { allow_lockout: self.allow_lockout || is_to_controllers }
    }

    pub async fn check(self, admin: &Admin, change: AccessChange<'_>) -> Result<(), Error> {
        if self.allow_lockout {
            return Ok(());
        }
        safeguards::check_keeps_administrator(admin, change).await
    }
}
