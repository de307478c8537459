//! Plans of older formats as this one says them. What once found a bug stays of use.

use serde_json::{Map, Value, json};

use super::FORMAT;

/// Format 2 knew one broker, and had other names for some things.
pub fn to_current(plan: &mut Value) -> Result<(), String> {
    let format = plan.get("format").and_then(Value::as_u64);
    match format {
        Some(format) if format == u64::from(FORMAT) => return Ok(()),
        Some(2) => {}
        Some(format) => return Err(format!("it has format {format}; formats 2 and {FORMAT} run")),
        None => return Err("it has no format".to_string()),
    }
    let Some(fields) = plan.as_object_mut() else { return Err("it is no object".to_string()) };
    fields.insert("format".to_string(), json!(FORMAT));
    rename(fields, "brokers", "nodes");
    objects(fields.get_mut("nodes")).for_each(|node| rename(node, "temper", "latency"));
    for planned in objects(fields.get_mut("faults")) {
        rename(planned, "moment", "trigger");
        let kinds = planned.get_mut("fault").and_then(Value::as_object_mut);
        for fault in kinds.into_iter().flat_map(Map::values_mut).filter_map(Value::as_object_mut) {
            rename(fault, "broker", "node");
        }
    }
    if let Some(how) = fields.get_mut("last_kill").filter(|how| !how.is_null()) {
        *how = json!({ "how": how.take(), "nodes": [0] });
    }
    Ok(())
}

fn objects(list: Option<&mut Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    let elements = list.and_then(Value::as_array_mut).into_iter().flatten();
    elements.filter_map(Value::as_object_mut)
}

fn rename(fields: &mut Map<String, Value>, from: &str, to: &str) {
    if let Some(value) = fields.remove(from) {
        fields.insert(to.to_string(), value);
    }
}

#[cfg(test)]
mod tests {
    use ottla_sim_world::disk::power_loss::SurvivingWrites;
    use ottla_sim_world::triggers::Window;
    use ottla_sim_world::world::Kill;

    use super::*;
    use crate::fault::Fault;
    use crate::{LastKill, Plan};

    #[test]
    fn unknown_fields_are_reported_and_change_nothing() {
        let plan = Plan::draw(1, 1000);
        let mut edited = serde_json::to_value(&plan).unwrap();
        edited["nodes"][0]["option"] = json!({});
        edited["last_kill"]["node"] = json!(0);

        let mut unknown = vec![];
        let read = Plan::parse_and_report(&edited.to_string(), &mut |field| unknown.push(field));
        unknown.sort();
        assert!(read.unwrap() == plan);
        assert_eq!(unknown, ["last_kill.node", "nodes.0.option"]);
    }

    #[test]
    fn a_plan_of_one_broker_is_read_as_one_of_one_node() {
        let latency = r#"{"sync_micros":{"start":1,"end":2},"read_micros":{"start":1,"end":2}}"#;
        let latency = latency.replace("}}", r#"},"slowness":1}"#);
        let text = format!(
            r#"{{"format":2,"seed":7,"lasts_ms":9,"brokers":[{{"hardware":{{"drift_ppm":0,
            "wall_offset_ms":0,"disk_bytes":5}},"temper":{latency},"options":{{"a":"b"}}}}],
            "link":{{"latency_micros":{{"start":1,"end":2}},"bytes_per_second":1,"loss_ppm":0,
            "tiny_window_ppm":0}},"topics":[],"producers":[],"consumers":[],"admins":[],"peers":[],
            "faults":[{{"id":1,"at_ms":2,"moment":{{"window":"syncing","into_micros":3}},
            "fault":{{"pause":{{"broker":0,"ms":4}}}}}}],"last_kill":{{"power":"nothing"}}}}"#
        );
        let plan = Plan::parse(&text).unwrap();
        assert_eq!((plan.format, plan.nodes.len(), plan.nodes[0].options.len()), (FORMAT, 1, 1));
        assert_eq!(plan.faults[0].fault, Fault::Pause { node: 0, ms: 4 });
        assert_eq!(plan.faults[0].trigger.map(|trigger| trigger.window), Some(Window::Syncing));
        let how = Kill::Power(SurvivingWrites::Nothing);
        assert_eq!(plan.last_kill, Some(LastKill { how, nodes: vec![0] }));
        assert!(Plan::parse(r#"{"format":1}"#).unwrap_err().contains("format 1"));
        assert!(Plan::parse("{}").is_err() && Plan::parse("[]").is_err());
    }
}
