//! Tests for the encoding of gateway ports and external services.

use super::*;
use crate::plan::external::{
    ClientCertificatePlan, ExternalInstancePlan, ExternalServicePlan, ExternalTlsPlan,
};
use crate::plan::gateway::{
    AcmeAnswersPlan, ClientAddressPlan, GatewayCertificatePlan, GatewayHostPlan,
    GatewayListenerPlan, GatewayPortPlan, GatewayTlsPlan,
};

pub(super) fn gateway_port() -> GatewayPortPlan {
    let certificate = GatewayCertificatePlan {
        source: "inline-certificate shop".to_owned(),
        chain: "CHAIN".to_owned(),
        key: Secret::new("KEY".to_owned()),
    };
    let tls = GatewayTlsPlan {
        certificates: vec![certificate],
        client_authority: Some(GatewayCertificatePlan {
            source: "file-system-certificate ca".to_owned(),
            chain: "CA".to_owned(),
            key: Secret::new(String::new()),
        }),
        accepts_tls12: false,
        accepts_tls13: true,
        cipher_suites: vec!["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".to_owned()],
    };
    let listener = |tls| GatewayListenerPlan {
        passes_tls: Default::default(),
        name: "web".into(),
        hostname: "*.example".to_owned(),
        redirects_to_https: true,
        tls,
        hosts: vec![GatewayHostPlan {
            hostname: "a.example".to_owned(),
            upstream: "web/a.example".into(),
        }],
    };
    GatewayPortPlan {
        bind: "[::]:8443".parse().unwrap(),
        acme: AcmeAnswersPlan {
            accounts: [("api.example.com".to_owned(), "thumbprint".to_owned())].into(),
            tls_answers: [("api.example.com".to_owned(), vec![1; 32])].into(),
        },
        listeners: vec![listener(None), listener(Some(tls))],
        http: Some(http(EscapedSlashes::Keep)),
        client_addresses: ClientAddressPlan {
            trusted_proxies: vec!["10.0.0.0/8".to_owned()],
            has_proxy_protocol: true,
        },
        head_bytes_max: 1_024,
        jwt_providers: vec![jwt_provider()],
    }
}

pub(super) fn external_service() -> ExternalServicePlan {
    ExternalServicePlan {
        hash: Vec::new(),
        gateway: "out".into(),
        ports: vec!["10.0.0.9:8443".parse().unwrap()],
        instances: vec![ExternalInstancePlan {
            address: "192.0.2.1:443".parse().unwrap(),
            weight: 2,
            hostname: "api.bank.example".to_owned(),
        }],
        tls: Some(ExternalTlsPlan {
            authorities: "CA".into(),
            certificate: Some(ClientCertificatePlan {
                chain: "CHAIN".to_owned(),
                key: Secret::new("KEY".to_owned()),
            }),
            server_name: "bank.example".to_owned(),
        }),
        rewrites_host: true,
        subset: String::new(),
        policy: Default::default(),
    }
}

#[test]
fn certificates_of_mtls_listener_are_hidden_from_older_processes() {
    let sent = control::SnapshotMessage::from(&snapshot());
    let services = sent.services.iter();
    let listeners = services.flat_map(|service| &service.gateway_ports);
    let listeners = listeners.flat_map(|port| &port.listeners);
    let mut tls = listeners.filter_map(|listener| listener.tls.as_ref());
    assert!(tls.next().unwrap().certificates.is_empty());
}

#[test]
fn external_service_subset_and_policy_round_trip() {
    let sent = ExternalServicePlan {
        subset: "v2".to_owned(),
        hash: super::plan_parts::hashes(),
        policy: crate::balance::BalancingPolicy::RoundRobin,
        tls: None,
        ..external_service()
    };
    let message = crate::control::ExternalServiceMessage::from(&sent);
    assert_eq!(ExternalServicePlan::try_from(message).unwrap(), sent);
}
