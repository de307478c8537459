//! Finds the handler of a path. Routes are added while the node starts, so some answer before others exist.

use std::future::ready;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};

use hyper::StatusCode;

use super::message::{Request, Response, text};

type Responding = Pin<Box<dyn Future<Output = Response> + Send>>;
type Handler = Arc<dyn Fn(Request) -> Responding + Send + Sync>;

/// Clones share the routes.
#[derive(Clone, Default)]
pub struct Router(Arc<Mutex<Vec<Route>>>);

struct Route {
    path: &'static str,
    is_prefix: bool,
    handler: Handler,
}

impl Router {
    /// Serves exactly `path`, with any method. The future of a handler is dropped when the peer leaves.
    pub fn add<F>(&self, path: &'static str, handler: impl Fn(Request) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Response> + Send + 'static,
    {
        self.insert(path, false, Arc::new(move |request| Box::pin(handler(request))));
    }

    /// Serves the paths that begin with `prefix` and have no longer or exact route.
    pub fn add_prefix<F>(
        &self,
        prefix: &'static str,
        handler: impl Fn(Request) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Response> + Send + 'static,
    {
        self.insert(prefix, true, Arc::new(move |request| Box::pin(handler(request))));
    }

    pub(super) fn handle(&self, request: Request) -> Responding {
        let path = request.path();
        let matches = |route: &&Route| match route.is_prefix {
            true => path.starts_with(route.path),
            false => path == route.path,
        };
        let routes = self.routes();
        let best = routes.iter().filter(matches).max_by_key(|it| (it.path.len(), !it.is_prefix));
        let handler = best.map(|route| route.handler.clone());
        drop(routes);
        match handler {
            Some(handler) => handler(request),
            None => {
                let line = "not found; this port has /metrics, /livez and /readyz";
                Box::pin(ready(text(StatusCode::NOT_FOUND, line)))
            }
        }
    }

    pub(super) fn clear(&self) {
        self.routes().clear();
    }

    /// A later route replaces an earlier one.
    fn insert(&self, path: &'static str, is_prefix: bool, handler: Handler) {
        let mut routes = self.routes();
        routes.retain(|route| (route.path, route.is_prefix) != (path, is_prefix));
        routes.push(Route { path, is_prefix, handler });
    }

    fn routes(&self) -> MutexGuard<'_, Vec<Route>> {
        self.0.lock().expect("no handler runs under the lock")
    }
}
