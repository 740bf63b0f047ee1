//! Load balancer tests that use simulated time and a seeded random number generator.

use std::collections::BTreeMap;

use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn balancer(weights: &[u32], policy: BalancingPolicy) -> EndpointBalancer {
    let endpoints = weights.iter().enumerate().map(|(n, weight)| Endpoint {
        address: SocketAddr::from(([10, 0, 0, n as u8], 21_000)),
        weight: *weight,
        local_proxy_id: None,
        state: Arc::default(),
        behind: None,
        is_plaintext: false,
    });
    EndpointBalancer::new(endpoints.collect(), policy, OutlierDetection::default())
}

/// Records an application error. Returns `true` if the endpoint was ejected.
fn fail(balancer: &EndpointBalancer, endpoint: &Endpoint, now: Duration) -> bool {
    let failure = EndpointFailure::Application;
    balancer.record_failure(endpoint, failure, now, &mut SmallRng::seed_from_u64(1))
}

/// Returns the number of picks per endpoint, keyed by the last octet of the endpoint's address.
fn picks(balancer: &EndpointBalancer, times: u32, hold: bool) -> BTreeMap<u8, u32> {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut cursor = RoundRobinCursor::default();
    let mut counts = BTreeMap::new();
    let mut held = Vec::new();
    for _ in 0..times {
        let endpoint = balancer
            .pick(&mut cursor, &[], SECOND, None, &mut rng)
            .expect("one is well");
        if hold {
            held.push(endpoint.state.begin());
        }
        let SocketAddr::V4(address) = endpoint.address else {
            panic!("v4")
        };
        *counts.entry(address.ip().octets()[3]).or_default() += 1;
    }
    counts
}

#[test]
fn round_robin_distributes_picks_by_weight() {
    for weights in [&[1, 1, 1][..], &[3, 1], &[5, 0, 2, 1], &[100, 1, 1], &[7]] {
        let sum: u32 = weights.iter().sum();
        let counts = picks(
            &balancer(weights, BalancingPolicy::RoundRobin),
            sum * 3,
            false,
        );
        for (n, weight) in weights.iter().enumerate() {
            let seen = counts.get(&(n as u8)).copied().unwrap_or_default();
            assert_eq!(seen, weight * 3, "{weights:?}");
        }
    }
}

#[test]
fn round_robin_interleaves_weighted_endpoints() {
    let balancer = balancer(&[5, 5], BalancingPolicy::RoundRobin);
    let mut rng = SmallRng::seed_from_u64(1);
    let mut cursor = RoundRobinCursor::default();
    let mut turns = Vec::new();
    for _ in 0..20 {
        let picked = balancer
            .pick(&mut cursor, &[], SECOND, None, &mut rng)
            .unwrap();
        turns.push(picked.address);
    }
    assert!(
        turns.windows(4).all(|run| run.iter().any(|a| *a != run[0])),
        "{turns:?}"
    );
}

#[test]
fn random_respects_weights_and_least_load_balances_evenly() {
    let counts = picks(&balancer(&[3, 1], BalancingPolicy::Random), 4_000, false);
    assert!((2_850..3_150).contains(&counts[&0]), "{counts:?}");
    for policy in [
        BalancingPolicy::LeastConnections,
        BalancingPolicy::LeastLoad,
    ] {
        let counts = picks(&balancer(&[1; 10], policy), 1_000, true);
        let least = counts.values().min().unwrap();
        let most = counts.values().max().unwrap();
        assert!(most - least <= 6, "{policy:?}: {counts:?}");
    }
}

#[test]
fn sequential_requests_are_spread_by_weight_despite_latency_noise() {
    for policy in [
        BalancingPolicy::LeastLoad,
        BalancingPolicy::LeastConnections,
    ] {
        let balancer = balancer(&[1, 1, 2], policy);
        for (endpoint, millis) in balancer.endpoints().iter().zip([1, 12, 3]) {
            endpoint
                .state
                .record_connection(Duration::from_millis(millis), SECOND);
        }
        let counts = picks(&balancer, 4_000, false);
        for (endpoint, share) in [(0, 1_000), (1, 1_000), (2, 2_000)] {
            assert!(
                counts[&endpoint].abs_diff(share) < 120,
                "{policy:?}: {counts:?}"
            );
        }
    }
}

#[test]
fn slow_endpoint_receives_fewer_requests() {
    let balancer = balancer(&[1, 1, 1], BalancingPolicy::LeastLoad);
    for endpoint in balancer.endpoints() {
        endpoint
            .state
            .record_connection(Duration::from_millis(1), SECOND);
    }
    balancer.endpoints()[1]
        .state
        .record_latency(Duration::from_millis(500), SECOND);
    let counts = picks(&balancer, 3_000, false);
    // The slow endpoint still receives a few requests, so that its recovery can be detected.
    assert!((50..150).contains(&counts[&1]), "{counts:?}");
    // Old latency samples have decayed, so the endpoint is picked again.
    let mut rng = SmallRng::seed_from_u64(1);
    let later = (0..300).filter_map(|_| {
        balancer.pick(
            &mut RoundRobinCursor::default(),
            &[],
            SECOND * 200,
            None,
            &mut rng,
        )
    });
    let slow = balancer.endpoints()[1].address;
    assert!(later.filter(|e| e.address == slow).count() > 50);
    // A period of fast responses restores the endpoint's share of requests.
    for second in 2..60 {
        let state = &balancer.endpoints()[1].state;
        state.record_connection(Duration::from_millis(1), SECOND * second);
    }
    let counts = picks(&balancer, 300, true);
    assert!(counts[&1] > 80, "{counts:?}");
}

#[test]
fn failing_endpoint_is_ejected_for_increasing_durations() {
    let balancer = balancer(&[1; 20], BalancingPolicy::RoundRobin);
    let endpoint = &balancer.endpoints()[3];
    let fail_often = |now: Duration| {
        (1..=5)
            .map(|_| fail(&balancer, endpoint, now))
            .collect::<Vec<_>>()
    };
    let mut now = SECOND;
    // The endpoint was never reached, so the ejection is short: its proxy may be about to start.
    assert_eq!(fail_often(now), [false, false, false, false, true]);
    assert!(!endpoint.state.is_ejected(now + SECOND));
    now += SECOND * 3_600;
    endpoint
        .state
        .record_connection(Duration::from_millis(1), now);
    assert_eq!(fail_often(now), [false, false, false, false, true]);
    assert!(endpoint.state.is_ejected(now + SECOND * 29));
    assert!(!endpoint.state.is_ejected(now + SECOND * 30));
    assert_eq!(picks(&balancer, 20, false).get(&3), None);
    now += SECOND * 31;
    assert!(fail_often(now)[4]);
    assert!(endpoint.state.is_ejected(now + SECOND * 59), "longer");
    // After a long period without failures, the ejection time resets to the base duration.
    now += SECOND * 3_600;
    assert!(fail_often(now)[4]);
    assert!(!endpoint.state.is_ejected(now + SECOND * 30));
    // A success resets the consecutive failure count.
    now += SECOND * 3_600;
    let spare = &balancer.endpoints()[4];
    (0..4).for_each(|_| assert!(!fail(&balancer, spare, now)));
    spare.state.record_connection(Duration::from_millis(1), now);
    assert!(!fail(&balancer, spare, now));
}

#[test]
fn ejections_are_limited_to_max_percent() {
    let balancer = balancer(&[1; 20], BalancingPolicy::LeastLoad);
    let mut out = 0;
    for endpoint in balancer.endpoints() {
        for _ in 0..10 {
            out += u32::from(fail(&balancer, endpoint, SECOND));
        }
    }
    assert_eq!(out, 2, "a tenth");
    // Even a target's only endpoint can be ejected. The caller then fails over to another target, or uses the ejected
    // endpoint as a last resort.
    let lone = self::balancer(&[1], BalancingPolicy::LeastLoad);
    (0..5).for_each(|_| {
        fail(&lone, &lone.endpoints()[0], SECOND);
    });
    assert!(!lone.has_any(SECOND));
    let mut rng = SmallRng::seed_from_u64(1);
    assert!(
        lone.pick(
            &mut RoundRobinCursor::default(),
            &[],
            SECOND,
            None,
            &mut rng
        )
        .is_none()
    );
    let address = lone.endpoints()[0].address;
    assert!(lone.last_resort(&[]).is_some_and(|e| e.address == address));
    assert!(lone.last_resort(&[address.into()]).is_none());
}

#[test]
fn already_tried_endpoint_is_not_picked_again() {
    for policy in [
        BalancingPolicy::LeastLoad,
        BalancingPolicy::RoundRobin,
        BalancingPolicy::LeastConnections,
        BalancingPolicy::Random,
    ] {
        let balancer = balancer(&[1, 1, 1], policy);
        let mut rng = SmallRng::seed_from_u64(1);
        let mut cursor = RoundRobinCursor::default();
        let mut tried = Vec::new();
        while let Some(endpoint) = balancer.pick(&mut cursor, &tried, SECOND, None, &mut rng) {
            assert!(!tried.contains(&endpoint.key()));
            tried.push(endpoint.key());
        }
        assert_eq!(tried.len(), 3, "{policy:?}");
    }
}

#[test]
fn hash_selection_is_stable_when_other_endpoint_is_removed() {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut cursor = RoundRobinCursor::default();
    let all = balancer(&[1, 1, 2, 1], BalancingPolicy::Hash);
    let fewer = balancer(&[1, 1, 2], BalancingPolicy::Hash);
    let mut counts = BTreeMap::<SocketAddr, u32>::new();
    for number in 0..10_000 {
        let mut at = |balancer: &EndpointBalancer| {
            let picked = balancer.pick(&mut cursor, &[], SECOND, Some(number), &mut rng);
            picked.unwrap().address
        };
        let before = at(&all);
        let after = at(&fewer);
        *counts.entry(before).or_default() += 1;
        assert!(before == after || before == all.endpoints()[3].address);
    }
    let counts: Vec<u32> = counts.into_values().collect();
    assert!(
        counts[2] > 3_600 && counts.iter().all(|count| *count > 1_800),
        "{counts:?}"
    );
}

#[test]
fn endpoint_with_outlying_failure_rate_is_ejected() {
    let balancer = balancer(&[1; 10], BalancingPolicy::LeastLoad);
    let mut out = 0;
    let mut rng = SmallRng::seed_from_u64(1);
    for second in 0..25 {
        for (n, endpoint) in balancer.endpoints().iter().enumerate() {
            endpoint
                .state
                .record_connection(Duration::from_millis(1), SECOND * second);
            for request in 0..20 {
                // Only every fourth request fails, so the consecutive failure limit is never reached.
                let failure = (request % 4 == 0 && n == 3).then_some(EndpointFailure::Application);
                let now = SECOND * second;
                out += u32::from(balancer.record_response(endpoint, failure, now, &mut rng));
            }
        }
    }
    assert_eq!(out, 1);
    let is_out = |e: &Endpoint| e.state.is_ejected(SECOND * 25);
    let left_out: Vec<_> = balancer.endpoints().iter().map(is_out).collect();
    assert_eq!(
        left_out.iter().position(|out| *out),
        Some(3),
        "{left_out:?}"
    );
}

#[test]
fn ejection_respects_failure_kind_and_enforcement_percentage() {
    use EndpointFailure::{Application, Gateway};
    let of = |status| EndpointFailure::of_status(status);
    assert_eq!(
        [404, 500, 502, 504, 505].map(of),
        [
            None,
            Some(Application),
            Some(Gateway),
            Some(Gateway),
            Some(Application)
        ]
    );
    let mixed = [Gateway, Gateway, Application, Gateway, Gateway, Gateway];
    for (enforced, gateway, failures, expected) in [
        (100, 0, vec![Gateway; 5], 1_000..1_001),
        (0, 0, vec![Gateway; 50], 0..1),
        (0, 100, vec![Gateway; 3], 1_000..1_001),
        (0, 100, mixed[..5].to_vec(), 0..1),
        (0, 100, mixed.to_vec(), 1_000..1_001),
        (0, 100, vec![Application; 50], 0..1),
        (25, 0, vec![Application; 5], 200..300),
    ] {
        let outlier = OutlierDetection {
            enforced_percent: enforced,
            max_gateway_failures: 3,
            enforced_gateway_percent: gateway,
            ..OutlierDetection::default()
        };
        let mut rng = SmallRng::seed_from_u64(1);
        let ejected = (0..1_000).filter(|_| {
            let one = balancer(&[1], BalancingPolicy::Random);
            let one = EndpointBalancer::new(one.endpoints().to_vec(), one.policy, outlier);
            let endpoint = &one.endpoints()[0];
            for failure in &failures {
                one.record_failure(endpoint, *failure, SECOND, &mut rng);
            }
            endpoint.state.is_ejected(SECOND)
        });
        let ejected = ejected.count();
        assert!(
            expected.contains(&ejected),
            "{enforced} {gateway} {failures:?}: {ejected}"
        );
    }
}

#[test]
fn slow_start_ramps_up_traffic_to_new_endpoint() {
    for policy in [
        BalancingPolicy::RoundRobin,
        BalancingPolicy::Random,
        BalancingPolicy::LeastConnections,
        BalancingPolicy::LeastLoad,
    ] {
        let all = balancer(&[1; 5], policy);
        let balancer = |endpoints: &[Endpoint]| {
            let outlier = OutlierDetection::default();
            let balancer = EndpointBalancer::new(endpoints.to_vec(), policy, outlier);
            balancer.with_slow_start(SECOND * 100)
        };
        let mut rng = SmallRng::seed_from_u64(1);
        let mut cursor = RoundRobinCursor::default();
        let mut share = |balancer: &EndpointBalancer, now: Duration| {
            let newest = all.endpoints()[4].address;
            let picks = (0..10_000).filter(|_| {
                let picked = balancer.pick(&mut cursor, &[], now, None, &mut rng);
                picked.unwrap().address == newest
            });
            picks.count()
        };
        // The first four endpoints start at the same time, so they have equal shares.
        let few = balancer(&all.endpoints()[..4]);
        assert_eq!(share(&few, SECOND * 10), 0);
        let more = balancer(all.endpoints());
        let shares = [1_000, 1_050, 1_100].map(|second| share(&more, SECOND * second));
        assert!((100..500).contains(&shares[0]), "{policy:?}: {shares:?}");
        assert!((800..1_500).contains(&shares[1]), "{policy:?}: {shares:?}");
        assert!(
            (1_800..2_200).contains(&shares[2]),
            "{policy:?}: {shares:?}"
        );
    }
}

#[test]
fn balancer_tracks_instances_separately_and_avoids_failed_gateway() {
    let gateways: [Arc<EndpointState>; 2] = Default::default();
    let instances: [Arc<EndpointState>; 2] = Default::default();
    let pairs = [(0, 0), (0, 1), (1, 0), (1, 1)];
    let endpoints = pairs.map(|(gateway, instance): (usize, usize)| Endpoint {
        address: SocketAddr::from(([10, 0, 0, gateway as u8], 8_443)),
        weight: 1,
        local_proxy_id: None,
        state: instances[instance].clone(),
        behind: Some(GatewayHop {
            instance: format!("{instance:016x}").into(),
            gateway: gateways[gateway].clone(),
            path: Arc::default(),
        }),
        is_plaintext: false,
    });
    let policy = BalancingPolicy::Random;
    let balancer = EndpointBalancer::new(endpoints.into(), policy, OutlierDetection::default());
    let mut rng = SmallRng::seed_from_u64(1);
    let mut cursor = RoundRobinCursor::default();
    let mut pick = |tried: &[EndpointKey], now| {
        let picked = balancer.pick(&mut cursor, tried, now, None, &mut rng);
        picked.cloned()
    };
    // Retries try the other instance first, and then both instances through the other gateway.
    let mut tried = Vec::new();
    while let Some(endpoint) = pick(&tried, SECOND) {
        tried.push(endpoint.key());
    }
    assert_eq!(tried.len(), 4);
    assert_ne!(tried[0].instance, tried[1].instance);
    let dead = balancer.endpoints()[0].clone();
    let hop = dead.behind.as_ref().unwrap();
    hop.record_unreachable(SECOND);
    for _ in 0..20 {
        // Gateway failures are not counted against the instance.
        assert!(!fail(&balancer, &dead, SECOND));
        assert_ne!(pick(&[], SECOND).unwrap().address, dead.address);
    }
    hop.record_reached();
    let again = (0..50).any(|_| pick(&[], SECOND).unwrap().address == dead.address);
    assert!(again);

    // If one instance does not respond through a gateway, the gateway is still used for other instances.
    hop.record_unanswered(SECOND);
    let picked: Vec<Endpoint> = (0..50).map(|_| pick(&[], SECOND).unwrap()).collect();
    assert!(picked.iter().all(|one| one.key() != dead.key()));
    assert!(picked.iter().any(|one| one.address == dead.address));
    // After the backoff, only one connection at a time probes the failed path.
    let later = 10 * SECOND;
    assert!((0..50).any(|_| pick(&[], later).unwrap().key() == dead.key()));
    hop.begin_connection(later);
    assert!((0..50).all(|_| pick(&[], later).unwrap().key() != dead.key()));
    hop.record_reached();
    assert!((0..50).any(|_| pick(&[], later).unwrap().key() == dead.key()));
}
