//! Changes of users: ending what the connection has started but is no longer permitted to do.
//!
//! A blocking command makes no new attempt once its rights are gone. An attempt in flight is awaited and answered, because it
//! may have taken an element. A subscription or blocking command that waits for earlier requests is checked again. Running
//! subscriptions are checked by `ConnectionState::take_users`, and queued commands by `EXEC`.

use super::Connection;
use super::socket::Socket;
use crate::acl::{AclRequest, User};
use crate::backend::Backend;
use crate::clients::blocked::Interrupt;
use crate::codec::Arguments;
use crate::commands::blocking::may_block;
use crate::commands::plan::Plan;
use crate::commands::table;
use crate::error::CommandError;
use bytes::Bytes;

impl<B: Backend, S: Socket> Connection<B, S> {
    /// Applies changes of the user list to the connection, its blocking command and its stalled
    /// request.
    pub(super) fn take_users(&mut self) {
        let server = &self.context.server;
        if self.state.knows_users(&server.access) {
            return;
        }
        let needed_login = self.state.needs_login;
        let goes_on = self.state.take_users(&server.access);
        self.closing |= !goes_on;
        if needed_login != self.state.needs_login {
            self.decoder.limit(server.options.decoder_limits(self.state.needs_login));
        }
        let user = (goes_on && !self.state.needs_login).then_some(&*self.state.user);
        if self.is_blocked() && !user.is_some_and(|user| permits(user, &self.blocking_request)) {
            let interrupt = if goes_on { Interrupt::Denied } else { Interrupt::Dismissed };
            self.state.client.blocked.interrupt(interrupt);
        }
        if let Some(stalled) = self.stalled.take_if(|it| !may_start(user, &it.plan)) {
            self.refuse(CommandError::RIGHTS_LOST, stalled.format);
        }
    }

    /// True if the client may get replies or messages long after it has asked for them.
    pub(super) fn is_listening(&self) -> bool {
        self.is_blocked() || self.state.subscriber.is_some() || self.state.tracker.is_some()
    }
}

/// False for a subscription or a blocking command that `user` is not permitted to start. `None` is
/// a user without permissions.
fn may_start(user: Option<&User>, plan: &Plan) -> bool {
    match plan {
        Plan::Subscription(change) if change.begins => user.is_some_and(|user| {
            change.names.iter().all(|name| user.may_listen(name, change.is_pattern))
        }),
        Plan::Call(call) if may_block(call) => {
            user.zip(call.sole_command()).is_some_and(|(user, it)| permits(user, &it.to_vec()))
        }
        _ => true,
    }
}

fn permits(user: &User, request: &[Bytes]) -> bool {
    let command = request.first().and_then(|name| table::find(name));
    let arguments = Arguments::of(request);
    command.is_some_and(|it| user.check(&AclRequest::new(it.shape(), 0, &arguments)).is_ok())
}
