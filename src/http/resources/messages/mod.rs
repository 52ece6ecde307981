//! Messages: publishing one, explaining where it would go, watching them, and finding out what has happened to them.

mod black_box;
mod explain;
mod ledger;
pub(crate) mod live;
pub(crate) mod publish;

use crate::executor::routes::Routes;

pub(super) fn register(routes: &mut Routes) {
    routes.add(black_box::list_messages);
    routes.add(black_box::show_message);
    routes.add(black_box::read_black_box);
    routes.add(explain::explain);
    routes.add(ledger::get_ledger);
    routes.add_custom(live::watch);
    routes.add(live::get_batch);
    routes.add(publish::publish);
}
