//! Batched streams on real sockets.

use std::{future::Future, io, sync::Weak, time::Duration};

use futures::{FutureExt as _, future::join_all};
use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::yield_now,
    time::timeout,
};

use super::{BoxStream, CALLS_MAX, OF_THREAD, RECEIVE_BYTES, SEND_BYTES_MAX, join, start};

/// Runs a test with a batch.
async fn with_batch(test: impl Future<Output = ()>) {
    start().expect("io_uring");
    timeout(Duration::from_secs(60), test).await.expect("the test ends");
}

/// A batched stream with a small buffer in the kernel, and its client.
async fn pair() -> (BoxStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("a client");
    let (server, _) = listener.accept().await.expect("a connection");
    SockRef::from(&server).set_send_buffer_size(64 << 10).expect("a size");
    for stream in [&server, &client] {
        stream.set_nodelay(true).expect("an option");
    }
    (join(server), client)
}

fn fail_ring() {
    OF_THREAD.with_borrow(Weak::upgrade).expect("a batch").calls.lock().ring.fail();
}

fn bytes(length: usize, seed: usize) -> Vec<u8> {
    (seed..seed + length).map(|at| (at % 251) as u8).collect()
}

/// Sends back all bytes, in parts of at most `room`.
async fn echo(mut stream: BoxStream, room: usize) {
    let mut part = vec![0; room];
    while let length @ 1.. = stream.read(&mut part).await.expect("a read") {
        stream.write_all(&part[..length]).await.expect("a write");
    }
    stream.shutdown().await.expect("an end");
}

/// Checks that messages around each limit come back from an echo.
async fn talk(mut client: TcpStream, seed: usize) {
    let around = |limit| [limit - 1, limit, limit + 1];
    for length in [[1, 100_000, 2], around(RECEIVE_BYTES), around(SEND_BYTES_MAX)].concat() {
        let (sent, mut back) = (bytes(length, seed), vec![0; length]);
        let (mut reader, mut writer) = client.split();
        tokio::try_join!(writer.write_all(&sent), reader.read_exact(&mut back)).expect("an echo");
        assert!(back == sent, "{length} bytes of client {seed}");
    }
    client.shutdown().await.expect("an end");
    assert_eq!(client.read(&mut [0]).await.expect("an orderly end"), 0);
}

/// Writes until the kernel's buffer is full and the stream holds a rest. Returns the bytes that it took.
async fn fill(stream: &mut BoxStream) -> Vec<u8> {
    let mut written = Vec::new();
    loop {
        let part = bytes(SEND_BYTES_MAX - 1, written.len());
        let Some(taken) = stream.write(&part).now_or_never() else { return written };
        written.extend(&part[..taken.expect("a write")]);
        yield_now().await;
    }
}

#[tokio::test]
#[ignore = "needs io_uring"]
async fn each_of_many_connections_gets_its_own_bytes_in_order() {
    with_batch(async {
        let mut talks = Vec::new();
        for seed in 0..2 * CALLS_MAX + 3 {
            let (server, client) = pair().await;
            tokio::spawn(echo(server, [100, RECEIVE_BYTES, 20_000][seed % 3]));
            talks.push(talk(client, seed));
        }
        join_all(talks).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "needs io_uring"]
async fn a_write_that_found_no_room_is_sent_without_a_further_poll() {
    with_batch(async {
        let (mut server, mut client) = pair().await;
        let written = fill(&mut server).await;
        let mut back = vec![0; written.len()];
        client.read_exact(&mut back).await.expect("all bytes");
        assert!(back == written);
    })
    .await;
}

#[tokio::test]
#[ignore = "needs io_uring"]
async fn a_long_write_and_a_shutdown_wait_for_earlier_bytes() {
    with_batch(async {
        let (mut server, mut client) = pair().await;
        let all = bytes(SEND_BYTES_MAX + 3, 0);
        for part in [&all[..1], &all[1..all.len() - 1], &all[all.len() - 1..]] {
            server.write_all(part).await.expect("a write");
        }
        server.shutdown().await.expect("an end");
        let mut back = Vec::new();
        client.read_to_end(&mut back).await.expect("all bytes");
        assert!(back == all);
    })
    .await;
}

#[tokio::test]
#[ignore = "needs io_uring"]
async fn a_dropped_stream_closes_although_its_client_does_not_read() {
    with_batch(async {
        // Each open socket holds its batch.
        let holders = || OF_THREAD.with_borrow(Weak::strong_count);
        let without = holders();
        let (mut server, _client) = pair().await;
        fill(&mut server).await;
        assert_eq!(holders(), without + 1);
        drop(server);
        yield_now().await;
        assert_eq!(holders(), without);
    })
    .await;
}

#[tokio::test]
#[ignore = "needs io_uring"]
async fn a_reset_fails_the_read_and_later_writes() {
    with_batch(async {
        let (mut server, client) = pair().await;
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).expect("an option");
        drop(client);
        let reset = server.read(&mut [0]).await.expect_err("a reset");
        assert_eq!(reset.kind(), io::ErrorKind::ConnectionReset);
        server.write_all(b"queued").await.expect("not tried yet");
        let broken = server.write_all(b"refused").await.expect_err("no connection");
        assert_eq!(broken.kind(), io::ErrorKind::BrokenPipe);
    })
    .await;
}

#[tokio::test]
#[ignore = "needs io_uring"]
async fn a_stream_goes_on_on_another_thread_with_a_read_in_any_state() {
    with_batch(async {
        for turns in 0..4 {
            let (mut server, mut client) = pair().await;
            assert!(server.read(&mut [0]).now_or_never().is_none());
            client.write_all(b"first").await.expect("a write");
            for _ in 0..turns {
                yield_now().await;
            }
            let away = std::thread::spawn(|| {
                let runtime = tokio::runtime::Builder::new_current_thread().build();
                runtime.expect("a runtime").block_on(echo(server, 20_000));
            });
            let mut back = [0; 5];
            client.read_exact(&mut back).await.expect("an echo");
            assert_eq!(&back, b"first");
            talk(client, turns).await;
            away.join().expect("no panic");
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs io_uring"]
async fn connections_go_on_after_the_kernel_has_refused_a_batch() {
    with_batch(async {
        let (mut server, mut client) = pair().await;
        server.write_all(b"queued").await.expect("a write");
        fail_ring();
        let mut back = [0; 6];
        client.read_exact(&mut back).await.expect("the queued bytes");
        assert_eq!(&back, b"queued");
        tokio::spawn(echo(server, 20_000));
        talk(client, 0).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "needs io_uring"]
async fn a_read_gets_its_bytes_although_the_kernel_refuses_its_batch() {
    with_batch(async {
        let (mut server, mut client) = pair().await;
        // The socket's first event must be over. It would report the byte a second time.
        assert!(server.read(&mut [0]).now_or_never().is_none());
        for _ in 0..3 {
            yield_now().await;
        }
        fail_ring();
        client.write_all(b"x").await.expect("a write");
        assert_eq!(server.read_u8().await.expect("a byte"), b'x');
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_runtime_with_several_threads_gets_no_batch() {
    assert_eq!(start().expect_err("not safe").kind(), io::ErrorKind::Unsupported);
}
