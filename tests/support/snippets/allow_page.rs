use axum::http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, ORIGIN};
use axum::{Router, extract::Request, middleware, middleware::Next};
use kvwatch_etcd::{Etcd, Store};

fn gateway_for_page(etcd: &Etcd<impl Store>) -> Router {
    let allow = async |mut request: Request, next: Next| {
        let origin = request.headers().get(ORIGIN).cloned();
        let Some(origin) = origin.filter(|origin| origin == "https://app.example") else {
            return next.run(request).await;
        };
        request.headers_mut().remove(ORIGIN);
        let mut response = next.run(request).await;
        let headers = response.headers_mut();
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        response
    };
    etcd.gateway().layer(middleware::from_fn(allow))
}
