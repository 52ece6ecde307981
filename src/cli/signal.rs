//! Waiting for the signal that ends the process.

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Completes at Ctrl-C or SIGTERM.
pub(super) async fn stop_requested() {
    StopSignals::listen().requested().await;
}

/// Receives SIGHUP from the moment it is created.
pub(super) struct HangUps {
    signals: Option<Signal>,
    /// Whether stdout was a terminal at startup.
    has_terminal: bool,
}

/// The meaning of a SIGHUP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HangUp {
    /// A request to reload the configuration.
    Reload,
    /// The terminal was closed: the process is to end.
    TerminalGone,
}

impl HangUps {
    /// Has to be called within a runtime.
    pub(super) fn listen() -> Self {
        let has_terminal = std::io::IsTerminal::is_terminal(&std::io::stdout());
        Self { signals: signal(SignalKind::hangup()).ok(), has_terminal }
    }

    /// Completes at the next signal.
    pub(super) async fn next(&mut self) -> HangUp {
        if let Some(signals) = &mut self.signals
            && signals.recv().await.is_some()
        {
            // After a hangup, stdout no longer counts as a terminal.
            let is_gone = self.has_terminal && !std::io::IsTerminal::is_terminal(&std::io::stdout());
            return if is_gone { HangUp::TerminalGone } else { HangUp::Reload };
        }
        std::future::pending().await
    }
}

/// Receives Ctrl-C and SIGTERM from the moment it is created, so an early signal is not lost. PID 1 in a
/// container gets only the signals for which it has handlers.
pub(super) struct StopSignals {
    /// `None` if the handlers cannot be installed; a signal then terminates the process by default.
    signals: Option<[Signal; 2]>,
}

impl StopSignals {
    /// Has to be called within a runtime.
    pub(super) fn listen() -> Self {
        let interrupt = signal(SignalKind::interrupt()).ok();
        let terminate = signal(SignalKind::terminate()).ok();
        Self { signals: interrupt.zip(terminate).map(|(interrupt, terminate)| [interrupt, terminate]) }
    }

    /// Completes at the first signal since the last call.
    pub(super) async fn requested(&mut self) {
        let Some([interrupt, terminate]) = &mut self.signals else { return std::future::pending().await };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}
