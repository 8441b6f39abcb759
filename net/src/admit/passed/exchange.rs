//! The serving side of one call of a sick peer.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::dispatch::protocol::{self, Answer, CHUNK_BYTES, Question};
use crate::fair::Source;
use crate::respond::reply::Reply;

/// How often a waiting response checks whether the budget has given up its client.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Both halves of one call. The methods return `None` when the peer has left.
pub(super) struct Exchange {
    pub(super) questions: BoxStream<'static, Bytes>,
    pub(super) chunks: mpsc::Sender<Bytes>,
}

impl Exchange {
    /// This method is cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Question> {
        protocol::decode(&self.questions.next().await?)
    }

    pub(super) async fn answer(&mut self, answer: &Answer) -> Option<()> {
        self.send(protocol::encode(answer).into()).await
    }

    pub(super) async fn send(&mut self, mut encoded: Bytes) -> Option<()> {
        while encoded.len() >= CHUNK_BYTES {
            self.chunks.send(encoded.split_to(CHUNK_BYTES)).await.ok()?;
        }
        self.chunks.send(encoded).await.ok()
    }

    /// Sends a large response when the peer has the memory for it. The reply keeps its claim until then.
    pub(super) async fn send_large(&mut self, reply: Reply) -> Option<()> {
        let answer = Answer::Response(Box::new(reply.response));
        let encoded = tokio::task::spawn_blocking(move || protocol::encode(&answer)).await.ok()?;
        self.answer(&Answer::Large(encoded.len())).await?;
        self.next().await?;
        self.send(encoded.into()).await
    }

    /// Sends `head`, and then each part when the peer requests it.
    pub(super) async fn send_parts(&mut self, head: Answer, parts: impl Stream<Item = Bytes>) -> Option<()> {
        self.answer(&head).await?;
        let mut parts = pin!(parts);
        while let Some(part) = parts.next().await {
            self.await_request().await?;
            self.answer(&Answer::Part(part)).await?;
        }
        Some(())
    }

    /// The client counts as stalled meanwhile, so the budget can take its memory back, as from a client of this member.
    async fn await_request(&mut self) -> Option<()> {
        let _unsent = Source::unsent();
        while !Source::current().is_some_and(|source| source.is_closed()) {
            if let Ok(question) = timeout(CHECK_INTERVAL, self.next()).await {
                return question.map(drop);
            }
        }
        None
    }

    /// Ends the answers, and waits until the peer has received them and has therefore ended its questions.
    pub(super) async fn finish(self) {
        drop(self.chunks);
        self.questions.count().await;
    }
}
