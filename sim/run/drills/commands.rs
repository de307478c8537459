//! An operator runs the code of the commands. At any step a command ends, or a broker is killed under it.
//!
//! A command that reports success has done all its work, and one that does not has left a state that is safe.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use ottla_admin::cluster::{self, Partition};
use ottla_admin::groups::{self, lag, reset};
use ottla_admin::health::Health;
use ottla_admin::health::trouble::Kind;
use ottla_admin::survey::Survey;
use ottla_admin::transactions::{self, hanging};
use ottla_admin::users::{self, Password};
use ottla_admin::{Admin, Error};
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_client::offsets::Position;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_security::sasl::scram::{Hash, ITERATIONS};
use ottla_security::secret::Secret;
use ottla_sim_world::world::Kill;

use super::refusals::Target;
use super::{Boxed, Drills, Outcome, PATIENCE_MS, batch, expect, expect_code, text};

/// Of the user and of the group.
const NAME: &str = "interrupted";
const PARTITIONS: i32 = 3;
const RECORDS: i64 = 4;
const ROUNDS: i64 = 3;
/// After this, no request of an interrupted command is on its way any more.
const CALM_MS: u64 = 5000;

impl Drills {
    pub(super) async fn interrupted_commands(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create_partitions(PARTITIONS, &[node], &[("retention.ms", "-1")]).await?;
        for index in (0..PARTITIONS).cycle().take(PARTITIONS as usize * RECORDS as usize) {
            let response = self.send(node, index, batch(None, self.now_ms() as i64, 10)).await?;
            expect_code("Produce", response.error_code, ErrorCode::None)?;
        }

        let admin = Admin::new(&self.client(node));
        let partitions =
            cluster::partitions(&admin, Some(&[self.topic.to_string()])).await.map_err(text)?;
        self.interrupt_passwords(&admin).await?;
        self.interrupt_resets(&admin, &partitions).await?;
        self.interrupt_aborts(&admin, node, &partitions).await?;

        // The metadata does not know of this death yet.
        let victim = self.any_broker();
        self.world.kill(victim, Kill::Process);
        let found = troubles(&admin).await;
        self.world.start(victim);
        expect(
            "a dead broker is overlooked",
            found.is_ok_and(|kinds| !kinds.contains(&Kind::BrokerDown)),
            false,
        )?;
        within!(
            self,
            PATIENCE_MS,
            troubles(&admin).await.is_ok_and(|kinds| !kinds.contains(&Kind::BrokerDown))
        );
        Ok(())
    }

    /// Health names a disk for as long as it refuses records.
    pub(super) async fn reported_full_disk(&mut self) -> Outcome {
        let admin = Admin::new(&self.client(0));
        self.create(&[0], &[]).await?;
        within!(self, PATIENCE_MS, !troubles(&admin).await?.contains(&Kind::DiskFull));

        // Other work may free some space meanwhile.
        within!(self, PATIENCE_MS, {
            self.world.disk(0).limit_space(0, None);
            self.produce(0, 20_000).await? == ErrorCode::KafkaStorageError.code()
        });
        self.sleep(1000).await;
        expect("a full disk is reported", troubles(&admin).await?.contains(&Kind::DiskFull), true)?;

        self.world.disk(0).set_capacity(self.plan.nodes[0].hardware.disk_bytes);
        within!(self, PATIENCE_MS, self.takes_records(0).await);
        within!(self, PATIENCE_MS, !troubles(&admin).await?.contains(&Kind::DiskFull));
        Ok(())
    }

    /// Returns whether the command has reported success. The cluster is healthy again afterwards.
    async fn disturb(&mut self, victim: usize, mut command: Boxed<'_, ()>) -> Outcome<bool> {
        // Each response wakes the command.
        let wakes_max = 1_u64 << self.prng.between(2..6);
        let mut wakes = self.prng.between(0..wakes_max);
        let stepping = poll_fn(|cx| match command.as_mut().poll(cx) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending if wakes == 0 => Poll::Ready(None),
            Poll::Pending => {
                wakes -= 1;
                Poll::Pending
            }
        });
        let mut result = stepping.await;

        if result.is_none() && self.prng.happens(0.5) {
            let down_ms = self.prng.between(1..3000);
            self.world.kill(victim, Kill::Process);
            self.sleep(down_ms).await;
            self.world.start(victim);
            result = Some(command.as_mut().await);
        }
        drop(command);

        self.sleep(CALM_MS).await;
        within!(self, PATIENCE_MS, self.is_healthy());
        Ok(matches!(result, Some(Ok(()))))
    }

    /// A user has a credential at all times, and only the new password after a success.
    async fn interrupt_passwords(&mut self, admin: &Admin) -> Outcome {
        set_password(admin, &Hash::ALL, 0).await?;

        for round in 1..=ROUNDS {
            let victim = self.any_broker();
            let hashes = [*self.prng.pick(&Hash::ALL)];
            if !self.disturb(victim, set_password(admin, &hashes, round)).await? {
                expect("the user is locked out", self.salts().is_empty(), false)?;
                set_password(admin, &hashes, round).await?;
            }
            expect("salts", self.salts(), vec![salt(round)])?;
        }

        users::delete(admin, NAME).await.map_err(text)?;
        expect("credentials after the deletion", self.salts().len(), 0)
    }

    fn salts(&self) -> Vec<String> {
        let image = self.checker.image();
        let held = Hash::ALL.into_iter().filter_map(|hash| image.credentials.of_user(NAME, hash));
        held.map(|record| String::from_utf8_lossy(&record.salt).into_owned()).collect()
    }

    /// A reset moves all partitions or none.
    async fn interrupt_resets(&mut self, admin: &Admin, partitions: &[Partition]) -> Outcome {
        let lag_at = |offset: i64| Some((RECORDS - offset) * i64::from(PARTITIONS));
        seek(admin, partitions, 0).await?;

        for to in 1..=ROUNDS {
            let victim = self.any_broker();
            let is_done = self.disturb(victim, seek(admin, partitions, to)).await?;
            if !is_done && self.known_lag(admin).await? == lag_at(to - 1) {
                seek(admin, partitions, to).await?;
            }
            expect("lag", self.known_lag(admin).await?, lag_at(to))?;
        }

        let victim = self.any_broker();
        let is_done = self
            .disturb(victim, Box::pin(async { groups::delete(admin, NAME).await.map_err(text) }))
            .await?;
        match groups::delete(admin, NAME).await {
            Ok(()) => expect("the group has outlived its deletion", is_done, false),
            Err(error) if error.is(ErrorCode::GroupIdNotFound) => Ok(()),
            Err(error) => Err(text(error)),
        }
    }

    async fn known_lag(&self, admin: &Admin) -> Outcome<Option<i64>> {
        let mut total;
        within!(self, PATIENCE_MS, {
            total = lag::of_group(admin, NAME).await.map_err(text)?.total();
            total.is_some()
        });
        Ok(total)
    }

    /// A running transaction never counts as hanging, and an aborted one cannot commit.
    async fn interrupt_aborts(
        &mut self,
        admin: &Admin,
        leader: usize,
        partitions: &[Partition],
    ) -> Outcome {
        let id = self.topic.clone();
        for _ in 0..ROUNDS {
            self.open_transaction(leader).await?;
            let coordinator = self.transaction_coordinator(leader).await?;
            let mut found = 0;
            let searching = Box::pin(async {
                found = hanging::find(admin, partitions, Duration::ZERO)
                    .await
                    .map_err(text)?
                    .found
                    .len();
                Ok::<(), String>(())
            });
            self.disturb(coordinator, searching).await?;
            expect("hanging transactions", found, 0)?;

            let commit = self.open_transaction(leader).await?;
            let coordinator = self.transaction_coordinator(leader).await?;
            if self
                .disturb(coordinator, Box::pin(async { abort(admin, &id).await.map_err(text) }))
                .await?
            {
                let coordinator = self.transaction_coordinator(leader).await?;
                expect(
                    "a commit after the abort",
                    self.call(coordinator, &commit).await?.error_code == 0,
                    false,
                )?;
            }
        }

        within!(self, PATIENCE_MS, self.init_transactions(leader).await.is_ok());
        Ok(())
    }

    /// Writes a record in a new transaction, and returns the request that would commit it.
    async fn open_transaction(&self, leader: usize) -> Outcome<EndTxnRequest> {
        let mut opened;
        within!(self, PATIENCE_MS, {
            opened = self.try_open_transaction(leader).await;
            opened.is_ok()
        });
        opened
    }

    async fn try_open_transaction(&self, leader: usize) -> Outcome<EndTxnRequest> {
        let (producer_id, producer_epoch) = self.init_transactions(leader).await?;
        let request = self.produce_as((producer_id, producer_epoch), true, 0)?;
        self.expect_ok(Target::broker(leader).version(12), &request).await?;
        Ok(EndTxnRequest {
            transactional_id: self.topic.clone(),
            producer_id,
            producer_epoch,
            committed: true,
        })
    }
}

fn salt(round: i64) -> String {
    format!("the salt of round {round}")
}

fn set_password<'a>(admin: &'a Admin, hashes: &'a [Hash], round: i64) -> Boxed<'a, ()> {
    let password = Password {
        secret: Secret::new("secret"),
        salt: salt(round),
        iterations: *ITERATIONS.start(),
    };
    Box::pin(async move { users::set_password(admin, NAME, hashes, &password).await.map_err(text) })
}

fn seek<'a>(admin: &'a Admin, partitions: &[Partition], to: i64) -> Boxed<'a, ()> {
    let ids = partitions.iter().map(Partition::id).cold_collect();
    Box::pin(async move {
        let group = reset::group_or_new(admin, NAME, groups::Kind::Classic).await.map_err(text)?;
        let plan =
            reset::plan(admin, &group, Some(ids), Position::At(Offset(to))).await.map_err(text)?;
        reset::execute(admin, &group, &plan).await.map_err(text)
    })
}

async fn abort(admin: &Admin, id: &str) -> Result<(), Error> {
    let open = transactions::describe(admin, id).await?;
    transactions::abort(admin, &open).await.map(drop)
}

fn troubles(admin: &Admin) -> Boxed<'_, Vec<Kind>> {
    Box::pin(async move {
        let survey = Survey::take(admin).await.map_err(text)?;
        let health = Health::check(admin, survey).await.map_err(text)?;
        Ok(health.troubles.iter().map(|trouble| trouble.kind).collect())
    })
}
