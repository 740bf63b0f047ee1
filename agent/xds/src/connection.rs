//! A gRPC connection that is closed when the client's certificate is revoked.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Fuse, FusedFuture as _};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tonic::transport::server::Connected;

/// Resolves when a client certificate is no longer accepted.
pub type CertificateRevocation = BoxFuture<'static, ()>;

/// Checks a TLS-verified client certificate for revocation. Resolves to `None` if the certificate is already revoked.
pub type CertificateCheck = Arc<
    dyn Fn(CertificateDer<'static>) -> BoxFuture<'static, Option<CertificateRevocation>>
        + Send
        + Sync,
>;

/// A TCP, TLS or unix stream.
pub(super) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// An accepted connection, which counts towards the limit until it is closed.
pub(super) struct GrpcConnection {
    stream: Box<dyn ByteStream>,
    /// Resolves when the client's certificate is revoked. `None` if the client presented no certificate.
    revocation: Option<Fuse<CertificateRevocation>>,
    _permit: OwnedSemaphorePermit,
}

impl GrpcConnection {
    pub(super) fn new(stream: Box<dyn ByteStream>, permit: OwnedSemaphorePermit) -> Self {
        Self {
            stream,
            revocation: None,
            _permit: permit,
        }
    }

    /// Checks the client's certificate, if it presented a certificate. Returns `None` if the certificate is revoked.
    pub(super) async fn admit(
        mut self,
        certificate: Option<CertificateDer<'static>>,
        check: &CertificateCheck,
    ) -> Option<Self> {
        if let Some(certificate) = certificate {
            self.revocation = Some(check(certificate).await?.fuse());
        }
        Some(self)
    }
}

impl Connected for GrpcConnection {
    type ConnectInfo = ();

    fn connect_info(&self) -> Self::ConnectInfo {}
}

impl AsyncRead for GrpcConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // HTTP/2 always has a read pending, so failing the read also closes an idle connection.
        if let Some(revocation) = &mut self.revocation
            && (revocation.is_terminated() || revocation.poll_unpin(cx).is_ready())
        {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl AsyncWrite for GrpcConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
    use tokio::sync::Semaphore;
    use tokio_util::sync::CancellationToken;

    use super::*;

    /// Connects a client, optionally with a certificate that is valid until `revoked` is cancelled.
    async fn connect(
        has_certificate: bool,
        revoked: &CancellationToken,
    ) -> Option<(DuplexStream, GrpcConnection)> {
        let revoked = revoked.clone();
        let check: CertificateCheck = Arc::new(move |_| {
            let revocation = revoked.clone().cancelled_owned().boxed();
            std::future::ready((!revoked.is_cancelled()).then_some(revocation)).boxed()
        });
        let (client, server) = tokio::io::duplex(16);
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let certificate = has_certificate.then(|| CertificateDer::from(vec![1]));
        let connection = GrpcConnection::new(Box::new(server), permit);
        Some((client, connection.admit(certificate, &check).await?))
    }

    #[tokio::test]
    async fn revocation_closes_idle_connection() {
        let revoked = CancellationToken::new();
        let (mut client, mut connection) = connect(true, &revoked).await.unwrap();
        client.write_u8(7).await.unwrap();
        assert_eq!(connection.read_u8().await.unwrap(), 7);

        let (pending_read, ()) = tokio::join!(connection.read_u8(), async { revoked.cancel() });
        assert!(pending_read.is_err());
        client.write_u8(8).await.unwrap();
        assert!(connection.read_u8().await.is_err());
    }

    #[tokio::test]
    async fn revocation_rejects_only_clients_with_certificate() {
        let revoked = CancellationToken::new();
        revoked.cancel();
        assert!(connect(true, &revoked).await.is_none());
        assert!(connect(false, &revoked).await.is_some());
    }
}
