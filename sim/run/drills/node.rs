//! Drills with the disk and the memory of one node.

use std::path::Path;

use ottla_base::env::Env;
use ottla_base::env::net::{Conn, Net};
use ottla_base::types::Offset;
use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_protocol::error::ErrorCode;
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_world::disk::damage::FileKind;
use ottla_sim_world::disk::files_below;
use ottla_sim_world::net::address_of;
use ottla_sim_world::world::Kill;
use tokio::io::AsyncWriteExt;

use super::{
    Drills, Outcome, PROMPT_MS, RETENTION_PASS_MS, SMALL_SEGMENTS, expect, expect_code, text,
};

impl Drills {
    /// A relaxed topic is synced after `flush.messages` records or `flush.ms`, and before a change to the
    /// durable mode is confirmed.
    pub(super) async fn relaxed_syncs(&mut self) -> Outcome {
        let node = self.any_broker();
        let durable_end = || self.checker.durable_end(node, &self.topic).0;
        self.create(&[node], &[("flush.messages", "3")]).await?;
        self.fill(node, 3, 10).await?;
        within!(self, PROMPT_MS, durable_end() >= 1);
        self.set_topic_option(node, "flush.messages", "1000").await?;
        self.fill(node, 1, 10).await?;
        self.set_topic_option(node, "flush.messages", "1").await?;
        expect("durable end after the change", durable_end(), 4)?;
        self.set_topic_option(node, "flush.messages", "1000").await?;
        self.set_topic_option(node, "flush.ms", "500").await?;
        self.fill(node, 1, 10).await?;
        within!(self, 500 + PROMPT_MS, durable_end() == 5);
        Ok(())
    }

    /// Peers that announce large requests and do not send them hold nobody up.
    pub(super) async fn stalled_senders(&mut self) -> Outcome {
        self.create(&[0], &[]).await?;
        let mut stalled = Vec::new();
        for _ in 0..8 {
            let connected = self.env.net().connect((address_of(0), BROKER_PORT).into()).await;
            let (reader, mut writer) = connected.map_err(text)?.split();
            let begun = [&95_000_000_i32.to_be_bytes()[..], &[0; 20]].concat();
            writer.write_all(&begun).await.map_err(text)?;
            stalled.push((reader, writer));
        }
        within!(self, PROMPT_MS, self.produce(0, 100_000).await? == 0);
        Ok(())
    }

    /// Without one free byte a node refuses records, restarts, serves what it has, and frees space when asked.
    pub(super) async fn full_disk(&mut self) -> Outcome {
        const BYTES: usize = 20_000;
        let disk = self.world.disk(0);
        self.create(&[0], &SMALL_SEGMENTS).await?;
        self.fill(0, 8, BYTES).await?;
        let deletes_topic = self.prng.happens(0.5);
        if deletes_topic {
            // The files wait for so long if the deletion has found a little space.
            self.set_topic_option(0, "file.delete.delay.ms", "3000").await?;
        }
        // The files of the last drill's topic, and old metadata snapshots, would free space meanwhile.
        self.sleep(2000).await;
        disk.sync_everything();
        let spare_files = self.prng.happens(0.3).then_some(0);
        disk.limit_space(0, spare_files);
        expect_code("Produce", self.produce(0, BYTES).await?, ErrorCode::KafkaStorageError)?;
        match self.prng.happens(0.5) {
            true => self.world.kill(0, Kill::Process),
            false => self.stop(0),
        }
        within!(self, 10_000, !self.world.is_running(0));

        // The start would get room from the journal, whose records are synced in place by now.
        if self.prng.happens(0.7) {
            for path in disk.with_volume(|volume| files_below(volume, Path::new("/"))) {
                if matches!(FileKind::of(&path), Some(FileKind::Journal | FileKind::JournalMarker))
                {
                    disk.remove_file(&path);
                }
            }
            disk.sync_everything();
        }

        disk.limit_space(0, spare_files);
        self.world.start(0);
        within!(self, 20_000, self.offset(0, LATEST).await == Some(Offset(8)));
        disk.limit_space(0, spare_files);
        let free_bytes = || disk.with_volume(|volume| volume.space().1);
        if deletes_topic {
            within!(self, 10_000, self.client(0).delete_topic(&self.topic).await.is_ok());
        } else {
            self.set_topic_option(0, "retention.ms", "1").await?;
            // Another program takes all space that becomes free.
            within!(self, RETENTION_PASS_MS, {
                if free_bytes() > 0 {
                    disk.limit_space(0, spare_files);
                }
                self.record_bytes() < 3 * BYTES as u64
            });
            expect("the start has moved", self.offset(0, EARLIEST).await > Some(Offset(0)), true)?;
        }
        within!(self, 10_000, self.record_bytes() < 3 * BYTES as u64);
        disk.set_capacity(self.plan.nodes[0].hardware.disk_bytes);
        self.topic = "AfterFullDisk".into();
        self.sleep(3000).await;
        self.create(&[0], &[]).await?;
        within!(self, 10_000, self.takes_records(0).await);
        Ok(())
    }

    /// What ListOffsets says of the first partition.
    pub(super) async fn offset(&self, node: usize, timestamp_ms: i64) -> Option<Offset> {
        let mut client = self.client(node);
        let topic = client.topic(&self.topic).await.ok()?;
        client.list_offsets(&topic, None, timestamp_ms).await.ok()?.get(&0).copied()
    }

    /// The size of all files of the topic, also of those that wait for their removal.
    pub(super) fn record_bytes(&self) -> u64 {
        self.world.disk(0).with_volume(|volume| {
            let dirs = [DATA_DIR, SECOND_DIR].map(Path::new).into_iter().flat_map(|root| {
                let entries = volume.list(root).unwrap_or_default().into_iter();
                entries.filter(|it| it.name.starts_with(&*self.topic)).map(|it| root.join(it.name))
            });
            let files = dirs.flat_map(|dir| files_below(volume, &dir));
            files.filter_map(|path| Some(volume.len(volume.find(&path)?))).sum()
        })
    }
}
