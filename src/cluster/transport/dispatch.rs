//! Connects links to the modules above them that handle notices, callbacks and nested statements.

use super::conversation::Body;
use super::link::{Link, Route, SessionEvents};
use super::notices;
use super::statement::Statement;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::participant::callback;
use crate::cluster::participant::protocol::{Origin, Session};
use crate::cluster::participant::relay::{self, Peer};
use crate::cluster::sys::client::libpq::NoticeHandler;
use crate::pg::error::OrochiError;
use std::ffi::CString;
use std::rc::Rc;

impl SessionEvents for Link {
    fn notice_handler(origin: Origin) -> &'static NoticeHandler {
        if origin == Origin::Internal { &notices::NOTIFICATIONS } else { &notices::ALL }
    }

    fn notice_count() -> u64 {
        notices::count()
    }

    fn deliver_notices() {
        notices::deliver();
    }

    fn is_callback_due() -> bool {
        callback::is_due()
    }

    fn serve_callbacks() {
        callback::serve();
    }

    fn discard_callbacks() {
        callback::discard(1);
    }

    fn serve_nested_call(&self) -> Result<(), OrochiError> {
        Peer::Participant(self).serve()
    }

    fn relayed(node: NodeId) -> Result<Option<Rc<Link>>, OrochiError> {
        relay::relayed_link(node)
    }

    fn relay(
        &self,
        route: &Route,
        origin: Origin,
        session: &Session,
        body: Body,
        parameters: &[Option<CString>],
    ) -> Result<Rc<Statement>, OrochiError> {
        route.execute(self, origin, session, body, parameters)
    }
}
