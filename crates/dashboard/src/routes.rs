//! The paths of the dashboard: its embedded files, and two JSON documents.

use std::convert::Infallible;

use annulet_net::clock;
use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tower_service::Service;

use crate::access::AccessPolicy;
use crate::state::SharedState;

const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const JSON: &str = "application/json";

/// The path, content type and content of each file.
const ASSETS: [(&str, &str, &str); 11] = [
    ("/", "text/html; charset=utf-8", include_str!("../assets/index.html")),
    ("/icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
    ("/style.css", CSS, include_str!("../assets/style.css")),
    ("/analysis.js", JAVASCRIPT, include_str!("../assets/analysis.js")),
    ("/app.js", JAVASCRIPT, include_str!("../assets/app.js")),
    ("/charts.js", JAVASCRIPT, include_str!("../assets/charts.js")),
    ("/format.js", JAVASCRIPT, include_str!("../assets/format.js")),
    ("/plot.js", JAVASCRIPT, include_str!("../assets/plot.js")),
    ("/ring.js", JAVASCRIPT, include_str!("../assets/ring.js")),
    ("/uplot.css", CSS, include_str!("../assets/vendor/uplot-1.6.32/uPlot.min.css")),
    ("/uplot.js", JAVASCRIPT, UPLOT),
];

/// The chart library behind its licence, which every copy has to include.
const UPLOT: &str = concat!(
    "/*\n",
    include_str!("../assets/vendor/uplot-1.6.32/LICENSE"),
    "\n*/\n",
    include_str!("../assets/vendor/uplot-1.6.32/uPlot.iife.min.js"),
);

/// The headers of every response. With Trusted Types a browser refuses to parse any string as HTML.
const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];

pub(crate) fn router(access: AccessPolicy, state: SharedState) -> Router {
    let mut router = Router::new()
        .route("/api/cluster", get(cluster))
        .route("/api/history/{after_ms}", get(history));
    for (path, content_type, content) in ASSETS {
        router = router.route(path, get(([(CONTENT_TYPE, content_type)], content)));
    }
    router.layer(middleware::from_fn_with_state(access, guard)).with_state(state)
}

/// Returns the router's response to a request.
pub(crate) async fn respond<R>(router: &Router, request: R) -> Response
where
    Router: Service<R, Response = Response, Error = Infallible>,
{
    let Ok(response) = router.clone().call(request).await;
    response
}

async fn guard(
    State(access): State<AccessPolicy>,
    request: Request,
    next: Next,
) -> impl IntoResponse {
    let response = match access.refusal(&request) {
        Some(refusal) => refusal,
        None => next.run(request).await,
    };
    (SECURITY_HEADERS, response)
}

async fn cluster(State(state): State<SharedState>) -> impl IntoResponse {
    ([(CONTENT_TYPE, JSON)], state.lock().cluster_json(clock::boot_millis()))
}

async fn history(State(state): State<SharedState>, Path(after_ms): Path<u64>) -> impl IntoResponse {
    ([(CONTENT_TYPE, JSON)], state.lock().history.page_json(after_ms))
}
