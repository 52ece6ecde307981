//! The settings of sessions, retained messages and topics.

#[doc(hidden)]
pub use flockmq_broker::compat::Assurance;
#[doc(hidden)]
pub use flockmq_broker::{
    AccessReload, Admin, AdminPublisher, Admission, Announced, Announcement, AnnouncementError, Arrival,
    Attached, Backlogs, Backpressure, BanListing, Banned, BannedError, Bans, Broker, Burst, Candidate,
    ChangedUsers, Claim, Claimant, Claimed, Claims, Client, ClientReport, Clients, ConfiguredAccess,
    ConnectionListing, Connector, CopyReport, Drain, DrainOrder, DrainReport, Duty, Explainer, Explanation,
    Gatekeeper, Generation, Gone, GroupNode, GroupReport, Kick, Kicked, LAST_PACKETS_WAIT_MAX, LastPackets,
    Lifecycle, Listed, Listings, Newcomers, NotMatching, NotYet, NoteReport, Outcome, Page, PageError,
    PasswordCheck, Pattern, PatternError, PayloadListing, Properties, PublishDurability, Question,
    QuestionError, Recovery, Refused, Remains, RetainedAdmin, RetainedListing, RetainedQuery, RetainedReport,
    Safety, SessionCounts, SessionListing, SessionQuery, SessionReport, SubscriptionListing,
    SubscriptionQuery, Takeover, Tap, TapQuery, Tapped, TooManyBans, TooManyWatches, TreeChild, TreeLevel,
    TreeRest, UserName, Wire, WrongKey,
};
#[doc(inline)]
pub use flockmq_broker::{
    AutoSubscribeSettings, DelayedSettings, FlappingSettings, Overlapping, RetainedMode, RetainedSettings,
    RewriteSettings, SessionsSettings, Settings, SharedSettings, SharedStrategy,
};
