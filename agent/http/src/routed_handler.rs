//! Pairs an API route with its handler function.

use std::future::Future;
use std::pin::Pin;

use http::Method;

use super::route::{ApiRoute, RequiredPermission};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Future that a handler returns.
type HandlerFuture = Pin<Box<dyn Future<Output = Result<ApiReply, ApiError>> + Send>>;
/// Handles the requests of a route.
pub(super) type RouteHandler = fn(ApiCall) -> HandlerFuture;

/// A route with its handler.
pub(super) struct RoutedHandler {
    pub(super) route: ApiRoute,
    pub(super) handler: RouteHandler,
}

/// Builds an entry of the route table.
pub(super) const fn route(
    method: &'static Method,
    path: &'static str,
    need: RequiredPermission,
    parameters: &'static [&'static str],
    handler: RouteHandler,
    summary: &'static str,
    source: &'static str,
) -> RoutedHandler {
    RoutedHandler {
        route: ApiRoute {
            method,
            path,
            permission: need,
            parameters,
            summary,
            source,
        },
        handler,
    }
}
