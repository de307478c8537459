//! One run: a fresh cluster, the program, the input in waves, the faults, and at the end what the topics hold.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

use ottla_admin::groups::Kind;
use ottla_admin::transactions;
use ottla_base::types::Instant;
use ottla_commands::failure::Failure;
use ottla_commands::refusal::OrFail;
use ottla_os::TokioEnv;
use ottla_protocol::records::record::Record;

use self::instances::Instances;
use super::baseline::Baseline;
use super::members::Members;
use super::plan::{Disturbance, Input, Planned, Setup};
use super::processes::{Orphans, Process, Running, last_line};
use super::progress::Progress;
use super::testbed::topics::Feeder;
use super::testbed::{Shape, Testbed};
use crate::decoding::decoded;
use crate::fault::Point;
use crate::history::{Event, Place, Position, Step};
use crate::ids::Ids;
use crate::proxy::{Stage, Strike};

mod instances;
mod pace;

const NODES: u16 = 3;
const TICK: Duration = Duration::from_millis(4);
/// The shell's code for a command that it cannot find.
const NOT_FOUND: i32 = 127;

pub struct Outcome {
    pub ending: Ending,
    pub steps: Vec<Step>,
    pub inputs: Vec<Fed>,
    /// Whether a fault has added records to the input, so that the others have other offsets.
    pub has_shifted_input: bool,
    /// Whether an instance has joined the others only after the first wave.
    pub has_late_instance: bool,
    pub outputs: Vec<Output>,
    /// What `--check` has said, if it has failed.
    pub check_failure: Option<String>,
    /// The numbers of the faults that have had their effect.
    pub fired: BTreeSet<usize>,
    /// The topics that each group consumes.
    pub groups: BTreeMap<String, BTreeSet<String>>,
    /// The end of what each process has printed.
    pub log: String,
    pub took: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// All input is committed and no transaction is open, or a program without input has exited with 0.
    Finished,
    /// It has fetched all input and does nothing more, but has not committed all of it while it ran.
    /// A program without input has stopped writing, and does not exit.
    Idle,
    /// Says why. It is no loss: skipping the last records looks the same as a client that hangs.
    Stalled(String, Stall),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// The run was ended before `--patience` was over, so the program might have gone on.
    Unproven,
    /// The program has made no progress for `--patience`, and has sent no record at the end.
    Silent,
    /// The program has made no progress for `--patience`, while it retried or was restarted.
    Busy,
}

pub struct Fed {
    pub id: String,
    pub record: Record,
    pub position: Position,
    pub is_committed: bool,
}

#[derive(Clone)]
pub struct Output {
    pub topic: String,
    pub id: String,
    pub record: Record,
}

struct Run<'a> {
    setup: &'a Setup,
    faults: &'a [Planned],
    baseline: Option<&'a Baseline>,
    // Before the testbed, so that the program ends first.
    instances: Instances<'a>,
    testbed: Testbed,
    feeder: Feeder,
    /// The waves of the setup, encoded for this cluster.
    waves: Vec<Vec<Input>>,
    ids: Ids,
    progress: Progress,
    members: Members,
    steps: Vec<Step>,
    inputs: Vec<Fed>,
    waves_fed: usize,
    /// The first wave was fed while only some of the instances read.
    was_fed_early: bool,
    fired: BTreeSet<usize>,
    active_fault: Option<usize>,
    began: Instant,
    /// The cluster is not asked again before this.
    next_look: Instant,
}

/// Without a baseline it is one.
pub async fn run(
    env: &TokioEnv,
    setup: &Setup,
    faults: &[Planned],
    baseline: Option<&Baseline>,
) -> Result<Outcome, Failure> {
    let began = std::time::Instant::now();
    let orphans = Orphans::adopt();
    let mut run = Run::prepare(env, setup, faults, baseline).await?;
    if let Some(failure) = run.hook("--reset", &setup.reset).await? {
        return Err(Failure::Usage(format!("--reset has failed: {failure}")));
    }
    run.waves = run.testbed.encode_input(setup).await?;

    let ending = run.supervise().await?;
    let has_late_instance =
        run.was_fed_early && !run.lacks_readers() && !run.instances.has_succeeded_once();
    let log = run.stop().await?;
    orphans.kill();

    let outputs = run.read_outputs().await?;
    let is_drained = run.read_commits().await.or_fail("the committed offsets are not read")?;
    let ending = run.final_ending(ending, is_drained, &outputs);
    let check_failure = match ending {
        Ending::Stalled(..) => None,
        Ending::Finished | Ending::Idle => run.hook("--check", &setup.check).await?,
    };

    let Run { steps, inputs, fired, progress, testbed, .. } = run;
    drop(testbed);
    let groups = progress.groups;
    Ok(Outcome {
        ending,
        steps,
        inputs,
        has_shifted_input: faults
            .iter()
            .any(|planned| !matches!(planned.fault, Disturbance::Traffic(_))),
        has_late_instance,
        outputs,
        check_failure,
        fired,
        groups,
        log,
        took: began.elapsed(),
    })
}

impl<'a> Run<'a> {
    async fn prepare(
        env: &TokioEnv,
        setup: &'a Setup,
        faults: &'a [Planned],
        baseline: Option<&'a Baseline>,
    ) -> Result<Run<'a>, Failure> {
        let running = Running::default();
        let instances = Instances::new(setup, running.clone());
        let shape = Shape {
            nodes: NODES,
            partitions: setup.partitions,
            port: setup.port,
            options: &setup.options,
            scram_password: setup.scram_password.as_deref(),
        };
        let find_process = Box::new(move |client| running.owner_of(client));
        let testbed = Testbed::start(env, &shape, setup.ids(), find_process).await?;
        if setup.decodes_records {
            testbed.relay.use_registry(&testbed.admin);
        }

        let topics = &setup.input_topics() | &setup.output_topics();
        let feeder = testbed.create_topics(&topics, setup.partitions).await?;

        let began = testbed.admin.now();
        Ok(Run {
            setup,
            faults,
            baseline,
            instances,
            testbed,
            feeder,
            waves: Vec::new(),
            ids: setup.ids(),
            progress: Progress::new(began),
            members: Members::default(),
            steps: Vec::new(),
            inputs: Vec::new(),
            waves_fed: 0,
            was_fed_early: false,
            fired: BTreeSet::new(),
            active_fault: None,
            began,
            next_look: began,
        })
    }

    fn now(&self) -> Instant {
        self.testbed.admin.now()
    }

    fn note(&self, text: String) {
        self.testbed.relay.with(|proxy| proxy.on_event(None, Event::Note(text)));
    }

    /// Returns why it has failed.
    async fn hook(&self, flag: &str, script: &Option<String>) -> Result<Option<String>, Failure> {
        let Some(script) = script else { return Ok(None) };
        let mut command = Command::new("sh");
        self.testbed.set_direct_variables(command.args(["-c", script]));
        let mut process = Process::start(command)?;

        let deadline = self.now().after(self.setup.patience());
        let status = loop {
            match process.poll() {
                Some(status) => break status,
                None if self.now() < deadline => tokio::time::sleep(TICK).await,
                None => {
                    return Err(Failure::Other(format!("{flag} has not ended within --patience")));
                }
            }
        };

        let said =
            last_line(&process.output()).unwrap_or_else(|| crate::engine::processes::how(status));
        match status.code() {
            Some(0) => Ok(None),
            Some(NOT_FOUND) => Err(Failure::Usage(format!("{flag} does not run: {said}"))),
            _ => Ok(Some(said)),
        }
    }

    async fn supervise(&mut self) -> Result<Ending, Failure> {
        self.began = self.now();
        self.progress = Progress::new(self.began);
        self.arm(None);

        loop {
            self.take_news().await?;
            self.expire_exited().await?;
            if self.is_wave_due() {
                self.feed_wave().await?;
                continue;
            }
            if let Some(ending) = self.ending().await? {
                return Ok(ending);
            }

            self.instances.start_due(&self.testbed)?;
            tokio::time::sleep(TICK).await;
        }
    }

    async fn take_news(&mut self) -> Result<(), Failure> {
        let news = self.testbed.relay.take_news();
        for step in news.steps {
            if !self.is_side_write(&step) {
                self.progress.observe(&step);
            }
            self.members.observe(&step);
            match &step.event {
                Event::Fired { number, .. } => {
                    self.fired.insert(*number);
                    self.active_fault = Some(*number);
                }
                Event::Joined { group, kind: Kind::Share, .. } if self.waves_fed == 0 => {
                    self.testbed
                        .start_at_earliest(group)
                        .await
                        .or_fail("the share group is not set up")?;
                }
                _ => {}
            }
            self.steps.push(step);
        }

        for strike in news.strikes {
            self.strike(&strike).await;
        }
        Ok(())
    }

    /// A heartbeat may go on for ever. So a write is progress only if it is an output, or if the
    /// program reads it again.
    fn is_side_write(&self, step: &Step) -> bool {
        let Event::Sent(call) = &step.event else { return false };
        let Some(Place { topic, .. }) = call.place() else { return false };
        let outputs = self.setup.output_topics();
        let is_read = self.progress.read_places.iter().any(|place| place.topic == *topic);

        !outputs.is_empty() && !outputs.contains(topic.as_str()) && !is_read
    }

    async fn strike(&mut self, strike: &Strike) {
        self.instances.strike(strike, self.now());
        if let Err(error) = self.testbed.strike(strike, &self.members).await {
            self.note(format!("the fault has no effect: {error}"));
            self.fired.retain(|number| Some(*number) != self.active_fault);
        }

        if strike.stage == Stage::End {
            self.testbed.relay.with(|proxy| proxy.on_strike_done());
        }
    }

    /// Before its successor starts, which may have the same transactional id.
    async fn expire_exited(&mut self) -> Result<(), Failure> {
        for number in self.instances.take_exited(&self.testbed) {
            self.take_news().await?;
            // If this fails, the broker's own timeouts do it later.
            let _ = self.testbed.expire(&self.members, Some(number)).await;
        }
        Ok(())
    }

    /// `None` is the start. The first wave comes only after the first assignment, or never.
    fn arm(&self, wave: Option<usize>) {
        for (number, planned) in self.faults.iter().enumerate() {
            let Disturbance::Traffic(fault) = &planned.fault else { continue };
            // A program may write to a topic before it reads.
            let is_first_of_topic =
                planned.wave == 0 && fault.when.topic.is_some() && fault.when.input.is_none();
            let is_early = is_first_of_topic
                || self.setup.waves.is_empty()
                || fault.when.point == Point::Assignment;

            if wave == (!is_early).then_some(planned.wave) {
                self.testbed.relay.with(|proxy| proxy.arm(number, fault.clone()));
            }
        }
    }

    async fn feed_wave(&mut self) -> Result<(), Failure> {
        let index = self.waves_fed;
        let wave = &self.waves[index];
        let not_fed = "the input is not written";
        self.was_fed_early |=
            index == 0 && self.progress.reading_at.is_some() && self.lacks_readers();
        self.waves_fed += 1;
        self.arm(Some(index));
        self.note(format!("wave {} of the input is written", index + 1));

        let mut copies = 1;
        for (number, planned) in
            self.faults.iter().enumerate().filter(|(_, planned)| planned.wave == index)
        {
            match planned.fault {
                Disturbance::Traffic(_) => continue,
                Disturbance::AbortedInput => {
                    self.testbed.feed_aborted(wave).await.or_fail(not_fed)?
                }
                Disturbance::DuplicateInput => copies = 2,
            }
            self.fired.insert(number);
        }

        for _ in 0..copies {
            let positions = self.testbed.feed(&mut self.feeder, wave).await.or_fail(not_fed)?;
            for (input, position) in wave.iter().zip(positions) {
                let record = input.record();
                let id = self.ids.of(&input.topic, &record);
                self.inputs.push(Fed { id, record, position, is_committed: false });
            }
        }
        self.progress.active_at = self.now();
        Ok(())
    }

    /// Stops the program as a supervisor would, and ends its transactions. Returns what it has printed.
    async fn stop(&mut self) -> Result<String, Failure> {
        self.testbed.relay.with(|proxy| proxy.disarm());
        self.note("the run ends, and the program gets SIGTERM".to_owned());
        self.instances.terminate_all(self.now());
        while self.instances.has_running() || self.has_active_fault() {
            self.take_news().await?;
            self.instances.take_exited(&self.testbed);
            tokio::time::sleep(TICK).await;
        }
        self.take_news().await?;

        let admin = &self.testbed.admin;
        let deadline = self.now().after(self.setup.patience());
        loop {
            let open = self.testbed.open_transactions().await;
            if open.as_ref().is_some_and(Vec::is_empty) {
                return Ok(self.instances.log());
            }
            if self.now() > deadline {
                return Err(Failure::Other(
                    "a transaction does not end, so the output cannot be read".to_owned(),
                ));
            }

            for id in open.into_iter().flatten() {
                // One that is ending cannot be aborted, and is waited for.
                if let Ok(described) = transactions::describe(admin, &id).await {
                    let _ = transactions::abort(admin, &described).await;
                }
            }
            tokio::time::sleep(TICK).await;
        }
    }

    fn has_active_fault(&self) -> bool {
        self.testbed.relay.with(|proxy| proxy.has_active_fault())
    }

    async fn read_outputs(&mut self) -> Result<Vec<Output>, Failure> {
        let mut outputs = Vec::new();
        for topic in self.setup.output_topics() {
            let stored = self.testbed.read(topic).await.or_fail("the output is not read")?;
            let records = stored.iter().map(|consumed| &consumed.record);
            let decoder = self.testbed.decoder(self.setup, &mut records.clone()).await?;

            for record in records {
                let record = decoded(&decoder, record).into_owned();
                let id = self.ids.of(topic, &record);
                outputs.push(Output { topic: topic.to_owned(), id, record });
            }
        }
        Ok(outputs)
    }

    /// Asks the cluster which inputs are committed. Returns whether all are, and all records of the other topics that
    /// the program consumes: their outputs may still be under way.
    async fn read_commits(&mut self) -> Result<bool, ottla_admin::Error> {
        let mut groups = self.progress.groups.clone();
        for (group, topics) in self.baseline.iter().flat_map(|baseline| &baseline.groups) {
            groups.entry(group.clone()).and_modify(|known| known.extend(topics.iter().cloned()));
        }

        let input_topics = self.setup.input_topics();
        let mut has_others_drained = true;
        let mut verdicts: Vec<Option<bool>> = vec![None; self.inputs.len()];
        for (group, topics) in &groups {
            let offsets = self.testbed.offsets_of(group).await?;
            let has_passed =
                |place: &Place, offset: i64| offsets.get(place).is_some_and(|next| *next > offset);

            for (verdict, Fed { position, .. }) in verdicts.iter_mut().zip(&self.inputs) {
                if topics.contains(&position.place.topic) {
                    *verdict = Some(
                        verdict.unwrap_or(true) && has_passed(&position.place, position.offset),
                    );
                }
            }
            for topic in topics.iter().filter(|topic| !input_topics.contains(topic.as_str())) {
                has_others_drained &= self.testbed.read(topic).await?.iter().all(|consumed| {
                    let place =
                        Place { topic: topic.clone(), partition: consumed.partition as i32 };
                    has_passed(&place, consumed.offset.0)
                });
            }
        }

        for (fed, verdict) in self.inputs.iter_mut().zip(verdicts) {
            fed.is_committed = verdict == Some(true) && has_others_drained;
        }
        Ok(self.waves_fed == self.setup.waves.len()
            && self.inputs.iter().all(|fed| fed.is_committed))
    }
}
