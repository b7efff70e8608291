//! The lock in applications: with web frameworks, with data stores that compare fences, and its metrics and spans.

mod alerts;
mod disconnects;
mod fence;
mod frameworks;
mod hidden_status;
mod metrics;
mod once;
mod servers;
mod sqlx;
mod streams;
mod support;
mod tasks;
mod traces;
mod warnings;
mod web;
