//! The dashboard's files, and the caller's rights.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::operation::operation;
use crate::route::{Role, Route};

operation! {
    /// Open the dashboard.
    pub struct OpenDashboard {}
    route = Route::get("/", Role::Viewer)
        .returns(200, "The dashboard's page.")
        .media_types(&["text/html"]);
    reply = String;
}

operation! {
    /// Open the dashboard with a form for the login.
    pub struct OpenLoginForm {}
    route = Route::get("/login", Role::Public)
        .returns(200, "The dashboard's page.")
        .media_types(&["text/html"]);
    reply = String;
}

operation! {
    /// Make a browser forget the password of its own login dialog.
    ///
    /// Only the name `logged-out` with the password `-` is accepted, and the browser keeps those instead.
    pub struct LogOut {}
    route = Route::get("/logout", Role::Public)
        .returns(200, "The words `logged out`.")
        .media_types(&["text/plain"]);
    reply = String;
}

operation! {
    /// Get a file of the dashboard.
    pub struct GetAsset {
        /// The file's path, such as `main.js`.
        pub file: String,
    }
    route = Route::get("/assets/{*file}", Role::Public)
        .returns(200, "The file.")
        .media_types(&["image/svg+xml", "text/css", "text/javascript", "text/plain"])
        .errors(&[(404, "The dashboard has no such file.")]);
    reply = String;
}

operation! {
    /// Show the caller's name and rights.
    pub struct WhoAmI {}
    route = Route::get("/api/v1/whoami", Role::Viewer)
        .returns(200, "The caller's name and permissions.");
    reply = CallerRights;
}

/// The caller's name and rights.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct CallerRights {
    /// The name of the user who is logged in; null for an anonymous caller and for the token of `http.token_file`.
    pub user: Option<String>,
    /// Whether the caller has given credentials.
    pub logged_in: bool,
    /// Whether the caller may make changes and read payloads.
    pub may_change: bool,
    /// The reason why the caller may not; otherwise null.
    pub reason: Option<String>,
}
