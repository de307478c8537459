//! `ottla group remove-member`.

use clap::Args;
use ottla_admin::groups::{self, description};

use super::description::member_row;
use crate::failure::Failure;
use crate::refusal::{NOT_FOUND, OrFail};
use crate::session::{Caution, Session};

#[derive(Args, Clone, Debug)]
pub struct Arguments {
    /// The group
    #[arg(value_name = "GROUP")]
    group: String,
    /// The id of the member, or its group.instance.id
    #[arg(value_name = "MEMBER")]
    member: String,
    #[command(flatten)]
    caution: Caution,
}

impl Arguments {
    pub async fn run(self, mut session: Session) -> Result<(), Failure> {
        let Arguments { group: name, member: id, caution } = self;
        let what = format!("member '{id}' of group '{name}' not removed");
        let group = description::describe(&session.admin, &name).await.or_fail(&what)?;
        let found = group
            .members
            .iter()
            .find(|member| member.id == *id || member.instance_id.as_deref() == Some(id.as_str()));
        let Some(member) = found else {
            let line = format!("{what}: there is none. `ottla group describe` shows the members");
            return Err(Failure::Request { code: NOT_FOUND, line });
        };
        if caution.proceeds(&session, &format!("Remove {id} from group {name}?"))? {
            groups::remove_member(&session.admin, &group, member).await.or_fail(&what)?;
        }
        session
            .output
            .rows(&["member", "instance", "client", "host", "partitions"], &[member_row(member)])
    }
}
