//! `flockmq bench`: load from many clients, and what it costs. Every command is bounded and stops by itself.

mod agreement;
mod clients;
mod cluster;
mod conn;
mod drain;
mod flow;
mod latencies;
mod load;
mod mark;
mod pacer;
mod phase;
mod process;
mod publisher;
mod retain;
mod storm;
mod sub;
mod subscriber;
mod takeover;
mod wildcard;
mod wire;

use clap::Subcommand;

use super::console::Failure;

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Connect many clients, and measure their cost while they are idle
    Conn(conn::Arguments),
    /// Publish to topics without subscribers
    Pub(flow::PubArguments),
    /// Subscribe, and count the messages of an external publisher
    Sub(sub::Arguments),
    /// Send messages between pairs of clients, as fast as possible or at a rate
    P2p(flow::PairArguments),
    /// Send each message of one or a few publishers to many subscribers
    Fanout(flow::FanOutArguments),
    /// Send the messages of many publishers to one subscriber
    Fanin(flow::FanInArguments),
    /// Share the messages of many publishers among the members of one shared subscription
    Share(flow::ShareArguments),
    /// Send messages between pairs of clients while many wildcard subscriptions exist
    Wildcard(wildcard::Arguments),
    /// Store many retained messages, have them replayed, and remove them
    Retain(retain::Arguments),
    /// Queue messages for offline sessions, then reconnect the clients to receive them
    Drain(drain::Arguments),
    /// Move sessions from node to node, and measure how long their clients wait
    Takeover(takeover::Arguments),
    /// Subscribe to many topic filters, change some, and measure how fast the routes reach every node
    Cluster(cluster::Arguments),
    /// Kill a node with many clients, and measure how fast they reconnect to the others
    Storm(storm::Arguments),
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    match &arguments.command {
        Command::Conn(arguments) => conn::run(arguments),
        Command::Pub(arguments) => flow::run_pub(arguments),
        Command::Sub(arguments) => sub::run(arguments),
        Command::P2p(arguments) => flow::run_pairs(arguments),
        Command::Fanout(arguments) => flow::run_fan_out(arguments),
        Command::Fanin(arguments) => flow::run_fan_in(arguments),
        Command::Share(arguments) => flow::run_share(arguments),
        Command::Wildcard(arguments) => wildcard::run(arguments),
        Command::Retain(arguments) => retain::run(arguments),
        Command::Drain(arguments) => drain::run(arguments),
        Command::Takeover(arguments) => takeover::run(arguments),
        Command::Cluster(arguments) => cluster::run(arguments),
        Command::Storm(arguments) => storm::run(arguments),
    }
}
