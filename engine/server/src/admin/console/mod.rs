//! The console: one page that shows `/overview` in a browser.
//!
//! | file | subject |
//! | --- | --- |
//! | `page.html`, `style.css`, `icon.svg` | the layout and the colours |
//! | `main.js` | joins the others; pause, theme, and the age of the picture |
//! | `poll.js` | asks for `/overview` while the page is visible |
//! | `history.js` | the last minutes of load, across splits and merges |
//! | `strip.js`, `paint.js` | the key range: selection and zoom; its canvas |
//! | `panels.js` | verdict, tables and lists |
//! | `dom.js`, `format.js` | elements, and numbers as text |
//!
//! Invariants:
//!
//! * The files are served as they are written, and load nothing from other hosts.
//! * All addresses are relative, so that a proxy may serve the page below a prefix.
//! * Clients choose keys and names. These become text, never markup, and [`POLICY`] enforces that.
//! * The page only reads. It needs the same right as `/overview`.

use std::sync::Arc;

use axum::Router;
use axum::http::header;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

use super::AdminNode;

/// The Content Security Policy. Its last two rules make browsers refuse `innerHTML` and similar
/// sinks.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, media type and contents.
const FILES: [(&str, &str, &str); 11] = [
    ("/console", "text/html; charset=utf-8", include_str!("page.html")),
    ("/console/style.css", "text/css; charset=utf-8", include_str!("style.css")),
    ("/console/icon.svg", "image/svg+xml", include_str!("icon.svg")),
    ("/console/dom.js", SCRIPT, include_str!("dom.js")),
    ("/console/format.js", SCRIPT, include_str!("format.js")),
    ("/console/history.js", SCRIPT, include_str!("history.js")),
    ("/console/main.js", SCRIPT, include_str!("main.js")),
    ("/console/paint.js", SCRIPT, include_str!("paint.js")),
    ("/console/panels.js", SCRIPT, include_str!("panels.js")),
    ("/console/poll.js", SCRIPT, include_str!("poll.js")),
    ("/console/strip.js", SCRIPT, include_str!("strip.js")),
];

/// The routes of the page and its files, and the redirects to it. `not_found` answers methods other
/// than GET at `/`.
pub(super) fn routes<F>(not_found: fn() -> F) -> Router<Arc<dyn AdminNode>>
where
    F: Future<Output = Response> + Send + 'static,
{
    let ways = Router::new()
        // Other methods get 404, as on every unknown path.
        .route("/", get(async || Redirect::temporary("console")).fallback(not_found))
        .route("/console/", get(async || Redirect::temporary("../console")));
    FILES.into_iter().fold(ways, |routes, (path, kind, contents)| {
        routes.route(path, get(async move || file(kind, contents)))
    })
}

fn file(kind: &'static str, contents: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // After an upgrade, a browser must not mix cached files of two releases.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, contents).into_response()
}
