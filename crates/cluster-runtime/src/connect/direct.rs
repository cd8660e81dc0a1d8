//! Direct connections: length-prefixed messages between two workers, on the port and with the credentials of gRPC.
//!
//! A step loop sends thousands of small messages per second, and HTTP/2 would cost more than their content. A client asks
//! for a direct connection by sending one byte in place of HTTP/2's preface. The server has sent its settings by then, so
//! the client skips everything up to the server's confirmation. Its first message is its secret, if it has one.

use std::io;
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use sheaf_proto::MAX_MESSAGE_BYTES;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_util::bytes::Bytes;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::transport::TransportStream;

/// The client's first byte. Neither HTTP nor TLS starts with it.
pub(crate) const REQUEST_BYTE: u8 = 0xF5;
pub(crate) const CONFIRMATION: &[u8] = b"\xF5sheaf direct\n";
/// The most bytes of the secret, of the reply to it, and of the server's settings.
const MAX_HANDSHAKE_BYTES: usize = 4096;
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of the read buffer, so that most messages take one system call.
const BUFFER_BYTES: usize = 64 << 10;

/// An authenticated connection.
#[derive(Debug)]
pub struct DirectConnection<T>(Framed<T, LengthDelimitedCodec>);

impl<T: AsyncRead + AsyncWrite + Unpin> DirectConnection<T> {
    pub(crate) fn new(stream: T) -> Self {
        let codec = LengthDelimitedCodec::builder().max_frame_length(MAX_HANDSHAKE_BYTES).new_codec();
        Self(Framed::with_capacity(stream, codec, BUFFER_BYTES))
    }

    pub(crate) fn end_handshake(mut self) -> Self {
        self.0.codec_mut().set_max_frame_length(MAX_MESSAGE_BYTES);
        self
    }

    /// Sends a message.
    pub async fn send(&mut self, message: Bytes) -> io::Result<()> {
        self.0.send(message).await
    }

    /// Waits for the next message. Dropping the future loses nothing.
    pub async fn receive(&mut self) -> io::Result<Bytes> {
        let closed = || io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed");
        Ok(self.0.next().await.ok_or_else(closed)??.freeze())
    }
}

/// Turns a new connection to a worker into a direct one.
pub(super) async fn request(mut stream: TransportStream, secret: Bytes) -> io::Result<DirectConnection<TransportStream>> {
    let handshake = async {
        stream.write_u8(REQUEST_BYTE).await?;
        stream.flush().await?;
        let mut received = Vec::new();
        while !received.ends_with(CONFIRMATION) {
            if stream.read_buf(&mut received).await? == 0 || received.len() > MAX_HANDSHAKE_BYTES {
                return Err(io::Error::other("the server accepts no direct connections"));
            }
        }
        let mut connection = DirectConnection::new(stream);
        connection.send(secret).await?;
        match connection.receive().await? {
            reason if reason.is_empty() => Ok(connection.end_handshake()),
            reason => Err(io::Error::new(io::ErrorKind::PermissionDenied, String::from_utf8_lossy(&reason))),
        }
    };
    tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await?
}
