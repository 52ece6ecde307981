//! The history, the events and the alarms of the cluster.
//!
//! Each node samples itself once a second and fetches the samples of its peers in the background, so the past of a
//! node that dies stays with the others, and one that restarts gets it back.

pub(crate) mod alarms;
mod conditions;
mod events;
mod history;
mod past;
mod reports;
pub(crate) mod sampler;
#[cfg(test)]
mod tests;

use crate::executor::routes::Routes;

pub(super) fn register(routes: &mut Routes) {
    routes.add(alarms::list_alarms);
    routes.add(history::get_history);
    routes.add_custom(history::follow);
    routes.add(reports::get_report);
    routes.add_step(past::get_past);
}
