//! The metrics of materialized views.

use super::Scrape;
use crate::serving::Serving;

impl Scrape {
    /// Returns whether all views were read.
    pub(super) async fn views(&mut self, serving: &Serving) -> bool {
        let list = serving.embedded.view_survey().list(None).await;
        for view in &list.views {
            let name = ("table", view.name.as_str());
            self.gauge(
                "view_state",
                "1 for a view's current state",
                &[name, ("state", view.state.as_str())],
                1,
            );
            if let Some(seconds) = view.refresh_seconds {
                self.gauge(
                    "view_refresh_seconds",
                    "Duration of the last refresh",
                    &[name],
                    seconds,
                );
            }
            if let Some(seconds) = view.lag_seconds {
                let help = "Time behind its direct and indirect inputs";
                self.gauge("view_lag_seconds", help, &[name], seconds);
                let help = "Lag that neither an interval nor a view without a trigger explains";
                self.gauge("view_overdue_seconds", help, &[name], view.overdue_seconds);
            }
        }
        !list.has_unread
    }
}
