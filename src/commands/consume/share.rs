//! `ottla consume --share`: takes records from a queue, and accepts those that were printed.

use std::pin::pin;
use std::time::Duration;

use ottla_client::share::{Acknowledge, ShareConsumer, ShareRecord};
use ottla_client::{CallError, Client, check_error_code};
use ottla_os::TokioEnv;
use ottla_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use ottla_protocol::wire::Text;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use self::start::Beginning;
use super::gaps::Gaps;
use super::{Arguments, POLL_MAX, render};
use crate::decoding::{Decoding, Shown};
use crate::failure::Failure;
use crate::output;
use crate::refusal::failed;
use crate::session::Session;
use crate::signals::StopSignals;
use crate::table::Printer;

mod start;

/// Held at once. The other members need room in the window, too.
const RECORDS_MAX: u64 = 500;
/// Written at once. Only so much is in doubt when the output fails.
const WRITE_BYTES: usize = 4096;
/// A signal waits so long for a write.
const WRITE_GRACE: Duration = Duration::from_secs(1);

type Member = ShareConsumer<TokioEnv>;

/// The records of one poll, on their way to the output.
struct Held<'a> {
    member: &'a mut Member,
    writing: &'a [ShareRecord],
    waiting: &'a [ShareRecord],
    renew_at: Instant,
    printed: u64,
}

enum Written {
    All(Printer),
    /// The reader may have died of these records.
    Partly(Failure),
    Nothing(Failure),
}

pub async fn run(session: Session, arguments: &Arguments, group: &str) -> Result<(), Failure> {
    let decoding = arguments.decoding(&session).await?;
    let Session { mut client, admin, output, .. } = session;
    let mut topics = Vec::new();
    for name in &arguments.topics {
        let topic = client.retry(async |client| client.topic(name).await).await;
        topics.push(topic.map_err(failed(&format!("no records of topic '{name}'")))?);
    }

    let mut gaps = Gaps::default();
    for topic in &topics {
        Beginning { client: &mut client, admin: &admin, group, topic }.prepare(&mut gaps).await?;
    }

    let mut member = ShareConsumer::new(client, group, &arguments.topics);
    let done = consume(&mut member, output, decoding, arguments, group).await;
    // All records have been accepted or given back.
    let _ = member.close().await;
    done.and(gaps.finish())
}

async fn consume(
    member: &mut Member,
    mut output: Printer,
    mut decoding: Option<Decoding>,
    arguments: &Arguments,
    group: &str,
) -> Result<(), Failure> {
    let mut stop = StopSignals::listen()
        .map_err(|error| Failure::Other(format!("signals cannot be caught: {error}")))?;
    let what = format!("reading {} in share group '{group}' stopped", arguments.topics.join(", "));
    let mut remaining = arguments.count.unwrap_or(u64::MAX);
    while remaining > 0 {
        let polled = tokio::select! {
            biased;
            signal = stop.next_signal() => return arguments.outcome_of(signal),
            polled = member.poll(POLL_MAX, remaining.min(RECORDS_MAX) as usize) => polled,
        };
        let records = polled.map_err(failed(&what))?;
        if records.is_empty() {
            let check = async |it: &mut Client<_>| is_drained(it, group, &arguments.topics).await;
            if arguments.exit_at_end && member.client().retry(check).await.map_err(failed(&what))? {
                break;
            }
            continue;
        }

        let renew_at = next_renewal(member);
        let mut held = Held { member, writing: &[], waiting: &records, renew_at, printed: 0 };
        let printed = held.print(output, decoding.as_mut(), arguments, &mut stop).await;
        remaining -= held.printed;
        held.finish().await;
        output = printed?;
    }
    Ok(())
}

fn next_renewal(member: &Member) -> Instant {
    Instant::now() + member.lock_duration() / 3
}

impl Held<'_> {
    async fn print(
        &mut self,
        mut output: Printer,
        mut decoding: Option<&mut Decoding>,
        arguments: &Arguments,
        stop: &mut StopSignals,
    ) -> Result<Printer, Failure> {
        while !self.waiting.is_empty() {
            let mut text = Vec::new();
            let mut count = 0;
            while count < self.waiting.len() && text.len() < WRITE_BYTES {
                let record = vec![self.waiting[count].consumed.clone()];
                let shown = Shown::all(record, decoding.as_deref_mut()).await?;
                text.extend(render(&shown, &arguments.format, output.json));
                count += 1;
            }
            (self.writing, self.waiting) = self.waiting.split_at(count);

            output = match self.write(output, text, arguments, stop).await {
                Written::All(output) => output,
                Written::Partly(failure) => {
                    self.answer_written(Acknowledge::Release);
                    return Err(failure);
                }
                Written::Nothing(failure) => return Err(failure),
            };

            self.printed += count as u64;
            self.answer_written(Acknowledge::Accept);
        }
        Ok(output)
    }

    /// Keeps the locks meanwhile.
    async fn write(
        &mut self,
        mut output: Printer,
        text: Vec<u8>,
        arguments: &Arguments,
        stop: &mut StopSignals,
    ) -> Written {
        let (done, mut outcome) = oneshot::channel();
        // The runtime would wait at its end for a thread of its own that is blocked.
        std::thread::spawn(move || {
            let written = match output.write_some(&text) {
                Ok(taken) => match output.write(&text[taken..]) {
                    Ok(()) => Written::All(output),
                    Err(failure) => Written::Partly(failure),
                },
                Err(failure) => Written::Nothing(failure),
            };
            drop(done.send(written));
        });

        let mut stopped = pin!(async {
            sleep(WRITE_GRACE).await;
            stop.next_signal().await
        });
        loop {
            tokio::select! {
                biased;
                written = &mut outcome => return written.expect("writing does not panic"),
                signal = &mut stopped => {
                    let failure = arguments.outcome_of(signal).err();
                    return Written::Nothing(failure.unwrap_or(Failure::OutputClosed));
                }
                () = sleep_until(self.renew_at) => self.renew().await,
            }
        }
    }

    fn answer_written(&mut self, how: Acknowledge) {
        for record in std::mem::take(&mut self.writing) {
            self.member.acknowledge(record, how);
        }
    }

    /// The reader is slow.
    async fn renew(&mut self) {
        // A refused renewal would take the acceptances of its request along.
        self.commit_printed().await;

        for record in self.writing.iter().chain(self.waiting) {
            self.member.acknowledge(record, Acknowledge::Renew);
        }
        if self.member.commit().await.is_err() {
            // The group may forbid renewals.
            self.give_back_waiting().await;
        }
        self.renew_at = next_renewal(self.member);
    }

    /// After a failure of the output, records remain that no worker has seen.
    async fn finish(mut self) {
        self.commit_printed().await;
        self.writing.iter().for_each(|record| self.member.give_back(record));
        self.give_back_waiting().await;
    }

    async fn commit_printed(&mut self) {
        if let Err(error) = self.member.commit().await {
            output::warn(&format!("the last printed records may be delivered again: {error}"));
        }
    }

    async fn give_back_waiting(&mut self) {
        for record in std::mem::take(&mut self.waiting) {
            self.member.give_back(record);
        }
        // If the locks have ended, the group has the records already.
        let _ = self.member.commit().await;
    }
}

/// Whether the group has no lag in these topics.
async fn is_drained(
    client: &mut Client<TokioEnv>,
    group: &str,
    topics: &[String],
) -> Result<bool, CallError> {
    let groups =
        vec![DescribeShareGroupOffsetsRequestGroup { group_id: Text::new(group), topics: None }];
    let coordinator = Some(client.coordinator(group).await?);
    let response = client.call(coordinator, &DescribeShareGroupOffsetsRequest { groups }).await?;
    let found = response.groups.first().ok_or(CallError::IncompleteResponse)?;
    check_error_code(found.error_code)?;
    Ok(topics.iter().all(|name| {
        let topic = found.topics.iter().find(|it| it.topic_name == name.as_str());
        topic.is_some_and(|it| it.partitions.iter().all(|it| (it.error_code, it.lag) == (0, 0)))
    }))
}
