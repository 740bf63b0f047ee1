//! Tests of the traffic evaluation. Each test changes the traffic of a simulated site one minute before now.

mod causes;
mod failures;
mod gateways;
mod harmless;
mod network;
mod shared_causes;
mod site;
