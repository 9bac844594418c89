//! Tests of the test kit's `Wire`, a network path with limited bandwidth that can stall.

use std::time::{Duration, Instant};

use testkit::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Starts a server that sends back what it gets.
fn echo() -> Server {
    Server::start(Port::new().listen(), async |mut stream| {
        let (mut from, mut to) = stream.split();
        tokio::io::copy(&mut from, &mut to).await
    })
}

/// Sends the bytes, and returns all that comes back.
async fn round_trip(addr: std::net::SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let (mut stream, mut echoed) = (TcpStream::connect(addr).await.unwrap(), Vec::new());
    stream.write_all(bytes).await.unwrap();
    stream.shutdown().await.unwrap();
    stream.read_to_end(&mut echoed).await.unwrap();
    echoed
}

#[tokio::test]
async fn connections_share_the_bandwidth_of_a_wire_and_lose_nothing() {
    // Four connections each send 50,000 bytes, over 10 Mbit/s with a round trip of 20 ms.
    let server = echo();
    let mut wire = Wire::new(Speed::new(10, 20));
    let bytes = Rng::new(1).bytes(50_000);
    let entrances = [(); 4].map(|()| wire.forward_to(server.addr));

    let begin = Instant::now();
    let echoes = all_at_once(entrances.map(|entrance| round_trip(entrance, &bytes))).await;
    assert!(echoes.iter().all(|echoed| *echoed == bytes));
    // 200,000 bytes take 160 ms at 10 Mbit/s, and the round trip adds 20 ms. Each direction may be
    // 5 ms early, because the wire makes up for late timers.
    assert!(
        begin.elapsed() >= Duration::from_millis(170),
        "{:?}",
        begin.elapsed()
    );
    assert_eq!(
        [Direction::ToServer, Direction::ToClient].map(|way| wire.carried(way)),
        [200_000; 2]
    );
}

#[tokio::test]
async fn a_stalled_wire_delivers_when_it_resumes() {
    let (server, mut wire) = (echo(), Wire::new(Speed::UNLIMITED));
    let entrance = wire.forward_to(server.addr);
    wire.stall();
    let (echoed, ()) = tokio::join!(round_trip(entrance, b"ping"), async {
        eventually("a packet waits", async || wire.stalled_packets() == 1).await;
        assert_eq!(wire.carried(Direction::ToServer), 0);
        wire.resume();
    });
    assert_eq!(echoed, b"ping");
}
