//! The goal: both builds add less processor time than every proxy, and the native build less than every library that
//! survives the race. Redis's time counts, and a peer meets the build that has its kind of store.

use serde_json::{Value, json};

use super::cost::Cost;
use crate::peer::Kind;

/// Prints and returns the verdicts.
pub fn judge(costs: &[Cost]) -> Value {
    let is_safe_library = |cost: &Cost| cost.entrant.kind == Kind::Library && cost.entrant.race.is_survived();
    let is_proxy = |cost: &Cost| cost.entrant.kind == Kind::Proxy;
    json!([
        compare("both builds add less than every proxy", costs, &[Kind::Wasm, Kind::Native], is_proxy),
        compare(
            "native adds less than every library that survives the race",
            costs,
            &[Kind::Native],
            is_safe_library
        ),
    ])
}

fn compare(goal: &str, costs: &[Cost], builds: &[Kind], is_rival: impl Fn(&Cost) -> bool) -> Value {
    let has_redis = |cost: &Cost| cost.entrant.redis_bytes.is_some();
    let mut pairs = Vec::new();
    for own in costs.iter().filter(|cost| builds.contains(&cost.entrant.kind)) {
        let rivals = costs.iter().filter(|cost| is_rival(cost) && has_redis(cost) == has_redis(own));
        pairs.extend(rivals.map(|rival| (own, rival, own.cpu_with_redis < rival.cpu_with_redis)));
    }
    let holds = (!pairs.is_empty()).then(|| pairs.iter().all(|(.., is_less)| *is_less));
    println!(
        "\nGoal: {goal}: {}",
        holds.map_or("not measured", |holds| if holds { "holds" } else { "MISSED" })
    );
    let mut comparisons = Vec::new();
    for (own, rival, is_less) in pairs {
        let sign = if is_less { '<' } else { '≥' };
        println!(
            "  {} {:.0} µs {sign} {} {:.0} µs",
            own.name(),
            own.cpu_with_redis,
            rival.name(),
            rival.cpu_with_redis
        );
        comparisons.push(json!({
            "build": own.name(), "peer": rival.name(), "adds_less": is_less, "adds_less_without_redis": own.cpu < rival.cpu,
        }));
    }
    json!({"goal": goal, "holds": holds, "comparisons": comparisons})
}
