//! Restores a point in the other ways that an operator has (`RestoreIsConsistent`).
//!
//! The history has judged the restore of the whole cluster. Each other form that succeeds must give
//! the same committed records, but for those that it has reported as missing.
//!
//! The forms, and what may differ in each:
//!
//! - One topic into the running cluster, while its nodes crash. The offsets begin at 0. The command
//!   may fail.
//! - One topic into new nodes, under another name. Nothing.
//! - `--exclude`. The topic is empty.
//! - `--skip-damaged`, after the loss of a segment. The reported records are missing.
//! - One of three nodes starts empty. Partitions without another replica are offline. Only the ends
//!   of the others are compared, but in all topics.
//! - The store has lost the newest points, or those that `--at` means. The command must fail.

use std::time::Duration;

use ottla_base::types::{Offset, TopicId};
use ottla_metadata::image::MetadataImage;
use ottla_server::restore::topic_copy::TopicCopy;
use ottla_sim_check::objects::Key;
use ottla_sim_invariants::Violation;
use ottla_sim_plan::Plan;
use ottla_sim_plan::store::RestoreForm;
use ottla_sim_workload::transact::originals;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::store::Objects;
use ottla_sim_world::world::{Kill, id_of};
use ottla_storage::remote::point::RestorePoint;

use super::committed::Contents;
use super::{SecondCluster, Variation, end_cluster, inconsistent, lost_points};

const NEW_NAME: &str = "restored-copy";
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// The nodes have the newest metadata, and their logs are recovered, after this time.
const SETTLING: Duration = Duration::from_secs(2);

/// A topic as the restore of the whole cluster has it.
struct Reference {
    name: String,
    id: TopicId,
    contents: Contents,
}

struct Forms<'a> {
    whole: &'a SecondCluster,
    /// The store before any restore.
    objects: &'a Objects,
    prng: Prng,
}

/// Ends the cluster `whole`. Returns the labels of the forms that were judged.
pub(super) async fn check(
    whole: &SecondCluster,
    objects: &Objects,
) -> Result<Vec<String>, Violation> {
    let planned = &whole.planned().forms;
    if planned.is_empty() {
        return Ok(Vec::new());
    }

    let plan = &whole.plan;
    let mut forms = Forms { whole, objects, prng: Prng::stream(plan.seed, Subsystem::Store, 2, 0) };
    let image = forms.image().await?;
    let lasting = (0..plan.topics.len()).filter(|topic| !plan.expected(*topic).retention);
    let name = lasting.map(|topic| &plan.topics[topic].name).find(|name| keeps_all(&image, name));
    let plain = forms.reference(&image, name.map_or("", String::as_str)).await?;
    let transactional = forms.reference(&image, &originals(plan)).await?;
    let single = transactional.as_ref().or(plain.as_ref());

    let mut judged = Vec::new();
    if let Some(topic) = single.filter(|_| planned.contains(&RestoreForm::TopicIntoCluster))
        && forms.copy_into_cluster(topic).await?
    {
        judged.push(RestoreForm::TopicIntoCluster.label());
    }
    end_cluster(&whole.world, plan);

    for &form in planned {
        let is_judged = match (form, single, &plain) {
            (RestoreForm::TopicIntoCluster, ..) => false,
            (RestoreForm::ForgottenNode, ..) => forms.forget_node().await?,
            (RestoreForm::LostPoints, ..) => lost_points::check(whole, &mut forms.prng).await?,
            (RestoreForm::TopicIntoNodes, Some(topic), _) | (_, _, Some(topic)) => {
                forms.restore_nodes(form, topic).await?
            }
            _ => false,
        };
        judged.extend(is_judged.then(|| form.label()));
    }
    Ok(judged)
}

/// Two clusters would compact a topic at different times, and so have different records.
fn keeps_all(image: &MetadataImage, topic: &str) -> bool {
    image.topic(topic).is_some()
        && image.topic_config(topic, "cleanup.policy").is_none_or(|policy| policy == "delete")
}

impl Forms<'_> {
    async fn image(&self) -> Result<MetadataImage, Violation> {
        let whole = self.whole.clone();
        self.whole
            .ask("the reader of the point", async move |client| {
                Ok(whole.open_point(client.env()).await?.image)
            })
            .await
    }

    /// `None` if the point has no such topic.
    async fn reference(
        &self,
        image: &MetadataImage,
        name: &str,
    ) -> Result<Option<Reference>, Violation> {
        let Some(topic) = image.topic(name) else { return Ok(None) };
        let point = self.point();

        // Clients have written more since the restore.
        let mut contents = self.whole.read(name).await?;
        for (index, records) in &mut contents {
            let end = point.partitions.get(&(topic.id, *index)).map(|stored| stored.cut.end);
            records.retain(|record| Some(record.offset) < end);
        }
        Ok(Some(Reference { name: name.to_owned(), id: topic.id, contents }))
    }

    /// Returns whether the command has succeeded.
    async fn copy_into_cluster(&mut self, topic: &Reference) -> Result<bool, Violation> {
        let SecondCluster { world, plan, .. } = self.whole;
        let whole = self.whole.clone();
        let name = topic.name.clone();
        let copying = self.whole.ask("restore --topic", async move |mut client| {
            let reader = whole.open_point(client.env()).await?;
            let copy = TopicCopy::find(&reader, &name, NEW_NAME, false).await;
            let copy = copy.map_err(|error| error.to_string())?;

            let created = copy.create(&mut client, COPY_TIMEOUT.as_millis() as i32, &|_| ()).await;
            if let Err(error) = created {
                return Ok(Some(error.to_string()));
            }
            Ok(copy.fill(client, COPY_TIMEOUT, &drop).await.err().map(|error| error.to_string()))
        });

        // The copy is an idempotent producer's, so a broker that forgets producers may double it.
        let may_crash = !plan.options.contains_key("producer.id.expiration.ms");
        let crashes = self.prng.index(3) * usize::from(may_crash);
        let crashing = async {
            for _ in 0..crashes {
                world.sleep(self.prng.log_duration(SETTLING / 100..SETTLING)).await;
                let node = self.prng.index(plan.nodes.len());
                world.kill(node, Kill::Process);
                world.start(node);
            }
        };

        let (error, ()) = tokio::join!(biased; copying, crashing);
        match error? {
            Some(_) if crashes > 0 => return Ok(false),
            Some(error) => return Err(inconsistent(format!("restore --topic fails: {error}"))),
            None => {}
        }

        let mut expected = topic.contents.clone();
        for (offset, record) in expected.values_mut().flat_map(|records| (0..).zip(records)) {
            record.offset = Offset(offset);
        }
        compare(RestoreForm::TopicIntoCluster, &self.whole.read(NEW_NAME).await?, &expected)?;
        Ok(true)
    }

    /// Returns false if the store does not suit the form.
    async fn restore_nodes(
        &mut self,
        form: RestoreForm,
        topic: &Reference,
    ) -> Result<bool, Violation> {
        let mut objects = self.objects.clone();
        let mut variation = Variation::default();
        let mut expected = topic.contents.clone();
        let mut name = topic.name.as_str();
        match form {
            RestoreForm::TopicIntoNodes => {
                variation.options.topic = Some((topic.name.clone(), NEW_NAME.to_owned()));
                name = NEW_NAME;
            }
            RestoreForm::WithoutTopic => {
                variation.options.excluded.insert(topic.name.clone());
                expected.values_mut().for_each(Vec::clear);
            }
            RestoreForm::SkipDamaged => {
                let Some(url) = self.some_segment(topic.id) else { return Ok(false) };
                objects.remove(&url);
                variation.options.skips_damaged = true;
            }
            _ => unreachable!("{form:?} has a function of its own"),
        }

        let cluster = self.start_cluster(Plan::clone(&self.whole.plan), objects, variation).await?;
        let found = cluster.read(name).await?;
        end_cluster(&cluster.world, &cluster.plan);

        for log in cluster.damaged.lock().unwrap().iter().filter(|log| log.id.0 == topic.id) {
            let is_reported = |offset| log.holes.iter().any(|hole| hole.offsets.contains(&offset));
            expected.entry(log.id.1).or_default().retain(|record| !is_reported(record.offset));
        }

        compare(form, &found, &expected)?;
        Ok(true)
    }

    /// A partition that only the forgotten node had must be offline. Returns whether any is online.
    async fn forget_node(&mut self) -> Result<bool, Violation> {
        let mut plan = Plan::clone(&self.whole.plan);
        plan.nodes.resize(3, plan.nodes[0].clone());
        let node = self.prng.index(plan.nodes.len());
        let variation = Variation { forgotten_node: Some(node), ..Variation::default() };

        let cluster = self.start_cluster(plan, self.objects.clone(), variation).await?;
        let ends = cluster.ends(id_of(node)).await?;
        end_cluster(&cluster.world, &cluster.plan);

        for (id, stored) in &self.point().partitions {
            if let Some(end) = ends.get(id).filter(|end| **end < stored.cut.end) {
                return Err(inconsistent(format!(
                    "node {node} was not restored, and {id:?} is served up to {end} instead of {}",
                    stored.cut.end
                )));
            }
        }
        Ok(!ends.is_empty())
    }

    async fn start_cluster(
        &self,
        plan: Plan,
        objects: Objects,
        variation: Variation,
    ) -> Result<SecondCluster, Violation> {
        let cluster = SecondCluster::varied(&self.whole.world, plan, objects, variation);
        cluster.chosen.get_or_init(|| self.point().clone());

        cluster.start_nodes().await?;
        cluster.world.sleep(SETTLING).await;
        Ok(cluster)
    }

    fn point(&self) -> &RestorePoint {
        self.whole.chosen.get().expect("the cluster was restored from it")
    }

    fn some_segment(&mut self, topic: TopicId) -> Option<String> {
        let is_of_topic = |url: &&String| matches!(Key::parse(url), Some(Key::Segment((id, _), _)) if id == topic);
        let urls = Vec::from_iter(self.objects.keys().filter(is_of_topic));

        urls.get(self.prng.index(urls.len().max(1))).map(ToString::to_string)
    }
}

fn compare(form: RestoreForm, found: &Contents, expected: &Contents) -> Result<(), Violation> {
    for (index, expected) in expected {
        let found = found.get(index).map_or(&[][..], Vec::as_slice);
        if found != expected {
            let same = found.iter().zip(expected).take_while(|(one, other)| one == other).count();
            return Err(inconsistent(format!(
                "{form:?} gives partition {index} {} records instead of {}: {:?} instead of {:?}",
                found.len(),
                expected.len(),
                found.get(same),
                expected.get(same)
            )));
        }
    }
    Ok(())
}
