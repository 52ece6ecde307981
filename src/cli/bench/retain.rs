//! `flockmq bench retain`: many retained messages are stored, replayed to a new subscriber, and removed again.

use std::cell::Cell;

use flockmq_mqtt::codec::Qos;
use serde_json::json;

use super::load::{Guest, Load};
use super::mark::Mark;
use super::phase::{Phase, say, store, take};
use super::publisher::{Plan, Topics};
use crate::cli::console::{Failure, Progress};

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  flockmq bench retain --topics 100000 --pid $(pidof flockmq)")]
pub(super) struct Arguments {
    /// Topics with a retained message each
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    topics: u32,
    /// Payload size in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 64, value_parser = clap::value_parser!(u32).range(Mark::BYTES as i64..=16 << 20))]
    size: u32,
    /// Leave the messages in the broker
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    load: Load,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let is_clean = Cell::new(arguments.keep);
    arguments.load.run_and_clean_up(arguments.measure(&is_clean), async {
        // Remove the retained messages of an interrupted run, too.
        if !is_clean.get() {
            arguments.publish("remove", 0, &mut Progress::new()).await?;
        }
        Ok(())
    })
}

impl Arguments {
    async fn measure(&self, is_clean: &Cell<bool>) -> Result<(), Failure> {
        let mut progress = Progress::new();
        let mut phases = vec![self.publish("store", self.size as usize, &mut progress).await?];
        phases.push(self.replay(&mut progress).await?);
        if !self.keep {
            phases.push(self.publish("remove", 0, &mut progress).await?);
            is_clean.set(true);
        }
        drop(progress);
        say(json!({ "topics": self.topics }), &phases, self.load.json)
    }

    async fn publish(
        &self,
        name: &'static str,
        size: usize,
        progress: &mut Progress,
    ) -> Result<Phase, Failure> {
        let topics = Topics::Below(format!("{}/retained", self.load.name), self.topics.into());
        let plan = Plan { retain: true, ..Plan::batch(topics, self.topics.into(), size, self.load.timeout) };
        store(&self.load, name, plan, progress).await
    }

    async fn replay(&self, progress: &mut Progress) -> Result<Phase, Failure> {
        let filter = Some((format!("{}/retained/+", self.load.name), Qos::AtMostOnce));
        let guest = Guest { filter, ..self.load.guest("replay", 0) };
        take(&self.load, "replay", vec![guest], (self.topics.into(), Qos::AtMostOnce), false, progress).await
    }
}
