//! The codes by which a member of a share group says what became of a record (KIP-932).

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AcknowledgeType {
    /// The offset has no record for the application.
    Gap = 0,
    Accept = 1,
    Release = 2,
    Reject = 3,
    /// The member needs more time (KIP-1222).
    Renew = 4,
    /// Our own: no worker has seen the record, so its attempt does not count (decision 0092).
    GiveBack = 64,
}

impl AcknowledgeType {
    pub fn from_code(code: i8) -> Option<AcknowledgeType> {
        let all =
            [Self::Gap, Self::Accept, Self::Release, Self::Reject, Self::Renew, Self::GiveBack];
        all.into_iter().find(|it| *it as i8 == code)
    }
}
