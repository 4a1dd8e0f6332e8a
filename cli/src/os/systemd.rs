//! The notification to a service manager.

use std::sync::Once;

/// Reports that the command has started. Only the first call has an effect, and only under a service manager.
pub(crate) fn notify_ready() {
    static NOTIFIED: Once = Once::new();
    NOTIFIED.call_once(|| kvwatch_http::systemd::notify("READY=1"));
}
