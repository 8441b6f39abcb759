//! Creates nodes and pods, and then sends a fixed mix of operations in an open loop, beside a watch of the leases.
//!
//! Invariant: every server gets the same operations in the same order.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::rng::Rng;
use http::Method;
use serde_json::Value;
use tokio::runtime::Handle;
use tonic::Status;

use super::api::{ApiServer, Client};
use super::objects::{self, NAMESPACES, namespace_of};
use crate::drive::{Measurements, Plan, Worker, drive};
use crate::error::BenchError;

const RATE: f64 = 100.0;
const CLIENTS: usize = 48;
const SET_UP_CLIENTS: usize = 8;
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// How often each operation occurs in 200.
const MIX: [(Operation, usize); 7] = [
    (Operation::RenewLease, 130),
    (Operation::PodStatus, 20),
    (Operation::GetPod, 20),
    (Operation::AddEvent, 14),
    (Operation::AddAndDeletePod, 8),
    (Operation::NodeStatus, 7),
    (Operation::ListPods, 1),
];

#[derive(Clone, Copy, PartialEq)]
enum Operation {
    AddNamespace,
    AddNode,
    AddPod,
    RenewLease,
    PodStatus,
    GetPod,
    AddEvent,
    AddAndDeletePod,
    NodeStatus,
    ListPods,
}

pub(super) struct Load<'a> {
    api: &'a ApiServer,
    nodes: u64,
    pods: u64,
    /// The operations of the mix so far.
    sent: u64,
}

impl<'a> Load<'a> {
    pub(super) async fn create(api: &'a ApiServer, nodes: u64) -> Result<Self, BenchError> {
        let load = Self { api, nodes, pods: nodes * 3 / 2, sent: 0 };
        let steps = [
            (Operation::AddNamespace, NAMESPACES),
            (Operation::AddNode, nodes),
            (Operation::AddPod, load.pods),
        ];
        for (operation, total) in steps {
            let plan = Plan { total: Some(total), duration: None, rate: None };
            load.send([operation].into(), SET_UP_CLIENTS, plan).await?;
        }
        Ok(load)
    }

    /// Continues the mix for `duration`.
    pub(super) async fn run(&mut self, duration: Duration) -> Result<Measurements, BenchError> {
        let mut cycle = MIX.map(|(operation, count)| vec![operation; count]).concat();
        let mut rng = Rng::new(1);
        cycle.sort_by_cached_key(|_| rng.next_u64());
        let plan = Plan { total: None, duration: Some(duration), rate: Some(RATE) };
        let measured = tokio::select! {
            measured = self.send(cycle.into(), CLIENTS, plan) => measured?,
            ended = self.watch_leases() => return Err(BenchError::Failed(format!("the watch ended: {ended:?}"))),
        };
        self.sent += measured.done();
        Ok(measured)
    }

    async fn watch_leases(&self) -> Result<(), BenchError> {
        let list = self.api.get(&format!("{LEASES}?limit=1")).await?;
        let list: Value = serde_json::from_slice(&list).unwrap_or_default();
        let version = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        let mut client = self.api.connect().await?;
        client.call(Method::GET, &format!("{LEASES}?watch=1&resourceVersion={version}"), None).await
    }

    async fn send(
        &self,
        cycle: Arc<[Operation]>,
        clients: usize,
        plan: Plan,
    ) -> Result<Measurements, BenchError> {
        let Self { api, nodes, pods, sent } = *self;
        let mut senders = Vec::new();
        for _ in 0..clients {
            senders.push(Sender {
                client: api.connect().await?,
                cycle: cycle.clone(),
                nodes,
                pods,
                first: sent,
            });
        }
        let runtime = Handle::current();
        drive(senders, |_| &runtime, plan).await.checked()
    }
}

struct Sender {
    client: Client,
    /// The operations, which repeat in this order.
    cycle: Arc<[Operation]>,
    nodes: u64,
    pods: u64,
    /// The number of operations in earlier runs.
    first: u64,
}

impl Worker for Sender {
    async fn operate(&mut self, number: u64) -> Result<(), Status> {
        let position = (self.first + number) as usize;
        let (cycles, index) = (position / self.cycle.len(), position % self.cycle.len());
        let operation = self.cycle[index];
        let count = |part: &[Operation]| part.iter().filter(|other| **other == operation).count();
        let earlier = cycles * count(&self.cycle) + count(&self.cycle[..index]);
        self.perform(operation, earlier as u64).await.map_err(|error| Status::unknown(error.to_string()))
    }
}

impl Sender {
    /// Performs an operation. Each kind of operation has its own sequence of numbers.
    async fn perform(&mut self, operation: Operation, number: u64) -> Result<(), BenchError> {
        let Self { nodes, pods, .. } = *self;
        match operation {
            Operation::AddNamespace => self.post("/api/v1/namespaces", objects::namespace(number)).await,
            Operation::AddNode => {
                self.post("/api/v1/nodes", objects::node(number)).await?;
                self.post(LEASES, objects::lease(number)).await
            }
            Operation::AddPod => self.add_pod(number).await,
            Operation::RenewLease => {
                self.patch(&format!("{LEASES}/node-{}", number % nodes), objects::renewal()).await
            }
            Operation::PodStatus => {
                let path = pod_path(number * 7 % pods) + "/status";
                self.patch(&path, objects::pod_status(number)).await
            }
            Operation::GetPod => self.client.call(Method::GET, &pod_path(number * 11 % pods), None).await,
            Operation::AddEvent => {
                self.post(&collection("events", number), objects::event(number, number % pods)).await
            }
            Operation::AddAndDeletePod => {
                self.add_pod(pods + number).await?;
                let path = pod_path(pods + number) + "?gracePeriodSeconds=0";
                self.client.call(Method::DELETE, &path, None).await
            }
            Operation::NodeStatus => {
                let path = format!("/api/v1/nodes/node-{}/status", number * 13 % nodes);
                self.patch(&path, objects::node_status()).await
            }
            Operation::ListPods => {
                let path = collection("pods", number) + "?limit=500";
                self.client.call(Method::GET, &path, None).await
            }
        }
    }

    async fn add_pod(&mut self, number: u64) -> Result<(), BenchError> {
        self.post(&collection("pods", number), objects::pod(number, number % self.nodes)).await
    }

    async fn post(&mut self, path: &str, body: Value) -> Result<(), BenchError> {
        self.client.call(Method::POST, path, Some(body)).await
    }

    async fn patch(&mut self, path: &str, body: Value) -> Result<(), BenchError> {
        self.client.call(Method::PATCH, path, Some(body)).await
    }
}

fn collection(resource: &str, number: u64) -> String {
    format!("/api/v1/namespaces/{}/{resource}", namespace_of(number))
}

fn pod_path(number: u64) -> String {
    format!("{}/pod-{number}", collection("pods", number))
}
