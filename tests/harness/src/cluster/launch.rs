//! Starts and stops the agents of a test cluster, with the keys and tokens that its profile requires.

use std::path::Path;
use std::process::{Command, ExitStatus};

use rustix::process::Signal;
use serde_json::json;

use super::{World, isolate_environment};
use crate::api::{Api, tokens};
use crate::process::{Process, agent_command, weft};
use crate::profile::{Profile, create_sealing_key, write_secret};

impl World {
    /// Starts every agent and waits until each serves reads and has a passing node check, which sessions require.
    pub fn start(mut self) -> Self {
        let names = self.names().into_iter();
        let (servers, clients): (Vec<_>, Vec<_>) = names.partition(|n| self.agents[n].is_server);
        // Start the servers first, because client agents need them to issue join tokens.
        for agents in [servers, clients] {
            agents.into_iter().for_each(|n| self.launch(n));
            self.settle();
        }
        self.names().into_iter().for_each(|n| self.wait_passing(n));
        self
    }

    /// Builds the command line for agent `n`. For an agent that is new to a running cluster, this also requests its
    /// tokens from the cluster.
    pub fn command(&self, n: usize) -> Command {
        let agent = &self.agents[&n];
        let bind = self.address(n);
        let client = self.client_address(n);
        let mut command = agent_command(weft(), &self.node(n), bind, client);
        isolate_environment(&mut command);
        let has_keys = self.profile.has_keys() && !agent.is_outsider;
        if self.profile == Profile::Dev {
            command.arg("-dev");
        } else {
            command.arg(format!("-data-dir={}", agent.data_dir.display()));
            // Client agents with a join token need no join flags, because the token contains the server addresses.
            if agent.is_server || !has_keys {
                command.args(self.role_arguments(n));
            }
        }
        if has_keys {
            command.args(self.key_arguments(n));
        }
        command.arg("-hcl=retry_interval = \"1s\"");
        // `WEFT_LOGSTORE=sled cargo test` runs the whole suite against a different Raft log backend.
        if let Ok(backend) = std::env::var("WEFT_LOGSTORE") {
            command.arg(format!("-hcl=raft_logstore {{ backend = \"{backend}\" }}"));
        }
        command.args(&self.arguments).args(&agent.arguments);
        command
    }

    fn role_arguments(&self, n: usize) -> Vec<String> {
        let others = self.agents.iter();
        let others = others.filter(|(other, agent)| **other != n && agent.is_server);
        let joins = others.map(|(other, _)| format!("-retry-join={}", self.address(*other)));
        let mut arguments: Vec<_> = joins.collect();
        if self.datacenter != "dc1" {
            arguments.push(format!("-datacenter={}", self.datacenter));
        }
        if self.agents[&n].is_server {
            arguments.push("-server".to_owned());
            if self.bootstrap_expect > 0 {
                arguments.push(format!("-bootstrap-expect={}", self.bootstrap_expect));
            }
        }
        arguments
    }

    /// Installs the agent's keys and tokens on first use, as an operator would, and returns the arguments that
    /// reference them.
    fn key_arguments(&self, n: usize) -> Vec<String> {
        let agent = &self.agents[&n];
        let folder = self.config_dir(n);
        if !folder.exists() {
            std::fs::create_dir(&folder).unwrap();
            create_sealing_key(&folder);
            if agent.is_server {
                self.install_server(n, &folder);
            }
        }
        let mut arguments = vec![format!("-config-dir={}", folder.display())];
        if !agent.is_server && !agent.data_dir.join("identity/enrolled.json").exists() {
            let file = folder.join("join.token");
            write_secret(&file, &self.join_token(&self.node(n)));
            arguments.push(format!("-join-token-file={}", file.display()));
        }
        arguments
    }

    fn install_server(&self, n: usize, folder: &Path) {
        let files = self.files();
        let node = self.node(n);
        files.install(&node, &self.address(n), folder);
        if self.profile == Profile::Production && !files.has_server(&node) {
            let token = json!({
                "NodeIdentities": [{"NodeName": node, "Datacenter": self.datacenter}],
                "TemplatedPolicies": [{"TemplateName": "builtin/dns"}],
            });
            let secret = tokens::create(&self.at_leader(), &token).secret;
            let tokens = format!("acl {{ tokens {{ agent = \"{secret}\" dns = \"{secret}\" }} }}");
            // Config files are read in alphabetical order, and later files take precedence.
            write_secret(&folder.join("zz-tokens.hcl"), &tokens);
        }
    }

    /// Creates a join token for `node`.
    pub fn join_token(&self, node: &str) -> String {
        let body = json!({"Node": node, "TTL": "1h"}).to_string();
        self.until(&format!("a join token for {node}"), || {
            let reply = self.at_leader().put("/v1/operator/join-token", &body);
            let reply = reply.ok().filter(|reply| reply.status == 200)?;
            reply.json()["Token"].as_str().map(str::to_owned)
        })
    }

    fn at_leader(&self) -> Api {
        self.at(self.leader())
    }

    /// Starts an agent without waiting for it.
    pub fn launch(&mut self, n: usize) {
        self.launch_as(n, self.command(n));
    }

    /// Starts an agent with a custom command, usually derived from [`World::command`].
    pub fn launch_as(&mut self, n: usize, mut command: Command) {
        assert!(self.agents[&n].process.is_none(), "{n} is running already");
        let log = self.log_path(n);
        let process = self.on(n, || Process::spawn(&mut command, &log));
        self.agent(n).process = Some(process.unwrap());
    }

    /// Starts an agent and waits until it serves a linearizable read.
    pub fn restart(&mut self, n: usize) {
        self.launch(n);
        self.wait_ready(n);
    }

    /// Runs an agent that is expected to exit on its own. Returns its exit status and log output.
    pub fn run_to_end(&mut self, n: usize) -> (ExitStatus, String) {
        let before = self.log(n).len();
        self.launch(n);
        let status = self.wait_exit(n);
        (status, self.log(n)[before..].to_owned())
    }

    pub fn wait_exit(&mut self, n: usize) -> ExitStatus {
        let mut process = self.agent(n).process.take().expect("a running agent");
        let what = format!("{} to exit", self.node(n));
        self.until(&what, || process.exit_status())
    }

    /// Returns the agent's exit status if it has exited, and then no longer counts the agent as running.
    pub fn ended(&mut self, n: usize) -> Option<ExitStatus> {
        let status = self.agent(n).process.as_mut()?.exit_status()?;
        self.agent(n).process = None;
        Some(status)
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self, n: usize) {
        drop(self.agent(n).process.take().expect("a running agent"));
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn stop(&mut self, n: usize) -> ExitStatus {
        self.signal(n, Signal::TERM);
        self.wait_exit(n)
    }

    pub fn pause(&self, n: usize) {
        self.signal(n, Signal::STOP);
    }

    pub fn resume(&self, n: usize) {
        self.signal(n, Signal::CONT);
    }

    pub fn signal(&self, n: usize, signal: Signal) {
        let process = self.agents[&n].process.as_ref().expect("a running agent");
        process.signal(signal).expect("our child takes signals");
    }
}
