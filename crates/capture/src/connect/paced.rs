//! Reads a stream of small messages in few system calls.
//!
//! A server writes each change separately, and waking for one costs more than decoding it. A reader that has drained a
//! stream therefore pauses, and lets the socket fill. The socket leaves the runtime during the pause: while it is
//! registered, every packet wakes an idle thread, even if no task is reading.

use std::io;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use super::{Socket, sleep};

/// A response for which a reader has waited this often is a stream.
const WAITS_MAX: u32 = 16;
const PAUSE: Duration = Duration::from_millis(1);
/// A stream that sent less between two pauses is too slow to fill the socket during [`SLOW_PAUSE`].
const FAST_BURST_BYTES: usize = 256 << 10;
const SLOW_PAUSE: Duration = Duration::from_millis(4);

/// A socket that can leave the runtime, and stay open.
pub(super) trait Deregister: Socket + Sized {
    type Deregistered: Send + Sync + Unpin;

    fn deregister(self) -> io::Result<Self::Deregistered>;

    fn register(socket: Self::Deregistered) -> io::Result<Self>;
}

impl Deregister for TcpStream {
    type Deregistered = std::net::TcpStream;

    fn deregister(self) -> io::Result<Self::Deregistered> {
        self.into_std()
    }

    fn register(socket: Self::Deregistered) -> io::Result<Self> {
        Self::from_std(socket)
    }
}

impl Deregister for UnixStream {
    type Deregistered = StdUnixStream;

    fn deregister(self) -> io::Result<StdUnixStream> {
        self.into_std()
    }

    fn register(socket: StdUnixStream) -> io::Result<Self> {
        Self::from_std(socket)
    }
}

/// The end of an SSH tunnel is in memory, so the runtime does not watch it.
impl Deregister for DuplexStream {
    type Deregistered = Self;

    fn deregister(self) -> io::Result<Self> {
        Ok(self)
    }

    fn register(socket: Self) -> io::Result<Self> {
        Ok(socket)
    }
}

struct Pause<S: Deregister> {
    socket: S::Deregistered,
    timer: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
}

/// A socket whose reads pause during a stream. A write ends the pause, so a short response is never delayed.
///
/// One task must both read and write, because a pause discards the wakers of the socket.
pub(super) struct PacedSocket<S: Deregister> {
    /// None during a pause, and after the runtime has failed to release or register the socket.
    socket: Option<S>,
    pause: Option<Pause<S>>,
    /// How often the socket was drained since the last write.
    waits: u32,
    /// The bytes that were read since the socket was last empty.
    burst: usize,
}

impl<S: Deregister> PacedSocket<S> {
    pub(super) fn new(socket: S) -> Self {
        Self {
            socket: Some(socket),
            pause: None,
            waits: 0,
            burst: 0,
        }
    }

    /// Ends any pause, and returns the socket.
    fn resume(&mut self) -> io::Result<Pin<&mut S>> {
        if let Some(pause) = self.pause.take() {
            self.socket = Some(S::register(pause.socket)?);
        }
        let socket = self.socket.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        Ok(Pin::new(socket))
    }

    /// Notes that the socket is empty, and starts a pause if it carries a stream. An idle socket does not pause again.
    fn note_empty(&mut self) -> io::Result<()> {
        let duration = match std::mem::take(&mut self.burst) {
            0 => return Ok(()),
            1..FAST_BURST_BYTES => SLOW_PAUSE,
            _ => PAUSE,
        };
        self.waits = self.waits.saturating_add(1);
        if self.waits > WAITS_MAX
            && let Some(socket) = self.socket.take()
        {
            self.pause = Some(Pause {
                socket: socket.deregister()?,
                timer: Box::pin(sleep(duration)),
            });
        }
        Ok(())
    }
}

impl<S: Deregister> AsyncRead for PacedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.timer.as_mut().poll(context));
            }
            let before = buffer.filled().len();
            if self.resume()?.poll_read(context, buffer)?.is_ready() {
                self.burst += buffer.filled().len() - before;
                return Poll::Ready(Ok(()));
            }
            self.note_empty()?;
            if self.pause.is_none() {
                return Poll::Pending;
            }
        }
    }
}

impl<S: Deregister> AsyncWrite for PacedSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.waits = 0;
        self.resume()?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.resume()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.resume()?.poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Sends single bytes, and cancels a read of the empty socket after each.
    async fn trickle(server: &mut UnixStream, client: &mut PacedSocket<UnixStream>, count: u32) {
        for byte in (0..u8::MAX).take(count as usize) {
            server.write_u8(byte).await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), byte);
            assert!(client.read_u8().now_or_never().is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_leaves_the_runtime_between_reads_and_loses_nothing() {
        let (mut server, client) = UnixStream::pair().unwrap();
        let mut client = PacedSocket::new(client);
        trickle(&mut server, &mut client, WAITS_MAX).await;
        assert!(client.socket.is_some());
        trickle(&mut server, &mut client, 3).await;
        assert!(client.socket.is_none());

        server.write_all(b"last").await.unwrap();
        drop(server);
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b"last");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_ends_the_pauses() {
        let (mut server, client) = UnixStream::pair().unwrap();
        let mut client = PacedSocket::new(client);
        trickle(&mut server, &mut client, WAITS_MAX + 1).await;
        assert!(client.pause.is_some());

        client.write_u8(7).await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), 7);
        trickle(&mut server, &mut client, 1).await;
        assert!(client.pause.is_none());
    }
}
