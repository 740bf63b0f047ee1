//! The `currency` service: converts prices, over gRPC.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::task::{Context, Poll};

use anyhow::Result;
use http::uri::PathAndQuery;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

const PATH: &str = "/demo.Currency/Convert";

/// An amount in US cents, and the target currency.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Amount {
    #[prost(uint64, tag = "1")]
    cents: u64,
    #[prost(string, tag = "2")]
    currency: String,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Price {
    #[prost(string, tag = "1")]
    text: String,
}

#[derive(Clone)]
struct Currency;

impl NamedService for Currency {
    const NAME: &'static str = "demo.Currency";
}

impl UnaryService<Amount> for Currency {
    type Response = Price;
    type Future = std::future::Ready<Result<Response<Price>, Status>>;

    fn call(&mut self, request: Request<Amount>) -> Self::Future {
        let amount = request.into_inner();
        // Fixed exchange rates, in percent.
        let rate = match amount.currency.as_str() {
            "EUR" => 86,
            "GBP" => 75,
            other => {
                let what = format!("no exchange rate for {other:?}");
                return std::future::ready(Err(Status::invalid_argument(what)));
            }
        };
        let cents = amount.cents * rate / 100;
        let text = format!("{}.{:02} {}", cents / 100, cents % 100, amount.currency);
        std::future::ready(Ok(Response::new(Price { text })))
    }
}

impl Service<http::Request<Body>> for Currency {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(async move {
            if request.uri().path() != PATH {
                return Ok(Status::unimplemented("the only method is Convert").into_http());
            }
            let mut grpc = Grpc::new(ProstCodec::<Price, Amount>::default());
            Ok(grpc.unary(Self, request).await)
        })
    }
}

pub(crate) async fn serve(listen: SocketAddr) -> Result<()> {
    let serving = Server::builder().add_service(Currency).serve(listen);
    Ok(serving.await?)
}

/// Calls the `currency` service to convert an amount in US cents, and returns the formatted price.
pub(crate) async fn price(address: &str, cents: u64, currency: &str) -> Result<String> {
    let channel = Endpoint::from_shared(format!("http://{address}"))?.connect_lazy();
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await?;
    let amount = Amount {
        cents,
        currency: currency.to_owned(),
    };
    let path = PathAndQuery::from_static(PATH);
    let codec = ProstCodec::<Amount, Price>::default();
    let answer = grpc.unary(Request::new(amount), path, codec).await?;
    Ok(answer.into_inner().text)
}
