//! Creates the topics that a run begins with, once there is a broker to ask.

use std::sync::atomic::Ordering;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::CallError;
use ottla_config::values::replicas::FULL_FACTOR;
use ottla_protocol::error::ErrorCode;
use ottla_sim_world::history::Operation;

use super::{RETRY, Workload, accounts, admin};

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    let mut client = workload.client(env, name);
    // A topic needs as many brokers as it has replicas.
    let replicas = workload.plan.options.get("default.replication.factor");
    let by_default = workload.plan.brokers().count().min(FULL_FACTOR);
    let brokers_min = replicas.and_then(|count| count.parse().ok()).unwrap_or(by_default);
    loop {
        let found = client.topics().await;
        let brokers = client.brokers().len();
        if found.is_ok() && brokers >= brokers_min {
            break;
        }
        let error = found.err().map(|error| error.to_string()).unwrap_or_default();
        workload.note(name, format!("waits for {brokers_min} brokers, finds {brokers} {error}"));
        env.clock().sleep(RETRY).await;
    }
    accounts::create(&mut client, workload, name).await;
    let mut asker = admin::AdminClient::new(workload, name, client);
    for planned in &workload.plan.topics {
        let (name, configs) = (planned.name.clone(), planned.configs.clone());
        let create = Operation::CreateTopic { name, partitions: planned.partitions, configs };
        loop {
            match asker.ask(create.clone()).await {
                // Its first attempt was the one without an answer.
                Ok(()) | Err(CallError::ErrorResponse { code: ErrorCode::TopicAlreadyExists }) => {
                    break;
                }
                Err(error) => workload.back_off(env, asker.name, &error).await,
            }
        }
    }
    workload.prepared.store(true, Ordering::Relaxed);
}
