//! Removes a controller from the voters and adds it again, over and over (KIP-853).

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::sim::SimRandom;
use klamm_io::{Random, time};
use klamm_protocol::messages::add_raft_voter_request::Listener;
use klamm_protocol::messages::{AddRaftVoterRequest, RemoveRaftVoterRequest};

use crate::coverage::Coverage;
use crate::link::{Link, NEWEST, Route};
use crate::server::CONTROLLER_PORT;
use crate::world::World;

pub async fn run(world: World, mut link: Link, random: SimRandom) {
    while !world.phase.is_liveness() {
        change(&world, &mut link, &random).await;
        time::sleep(Duration::from_millis(random.between(200, 5000))).await;
    }
}

/// Adds a controller that is an observer, or else removes a voter if more than two remain.
async fn change(world: &World, link: &mut Link, random: &SimRandom) -> Option<()> {
    let describe = requests::describe_quorum("__cluster_metadata");
    let response = link.call(Route::Any, &describe, NEWEST).await.ok()?;
    let quorum = response.topics.first()?.partitions.first()?;
    let removed = quorum.observers.iter().find_map(|observer| {
        let mut controllers = world.swarm.members.iter().filter(|member| member.is_controller());
        Some((observer, controllers.find(|member| member.id.0 == observer.replica_id)?))
    });
    if let Some((observer, member)) = removed {
        let request = AddRaftVoterRequest {
            timeout_ms: 3000,
            voter_id: observer.replica_id,
            voter_directory_id: observer.replica_directory_id,
            listeners: vec![Listener {
                name: "CONTROLLER".to_owned(),
                host: member.host.clone(),
                port: CONTROLLER_PORT,
                ..Default::default()
            }],
            cluster_id: None,
            ..Default::default()
        };
        let code = link.call(Route::Any, &request, NEWEST).await.ok()?.error_code;
        world
            .verdict
            .trace(|| format!("add voter {}: {code}", observer.replica_id));
        return (code == 0).then(|| world.counters.hit(Coverage::VoterAdded));
    }
    let voters = Some(&quorum.current_voters).filter(|voters| voters.len() > 2)?;
    let voter = &voters[random.below(voters.len() as u64) as usize];
    let request = RemoveRaftVoterRequest {
        cluster_id: None,
        voter_id: voter.replica_id,
        voter_directory_id: voter.replica_directory_id,
        ..Default::default()
    };
    let code = link.call(Route::Any, &request, NEWEST).await.ok()?.error_code;
    world
        .verdict
        .trace(|| format!("remove voter {}: {code}", voter.replica_id));
    (code == 0).then(|| world.counters.hit(Coverage::VoterRemoved))
}
