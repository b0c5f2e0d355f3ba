//! Drives one connection: reads its packets, carries out what login and session ask for, and sends what they write.
//!
//! Invariant: the password is checked again before each statement, so expiry and revocation count as over HTTP. An idle connection
//! ends with its token, too. Every wait has a limit.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use bytes::BytesMut;
use holdfast_model::units::Millis;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::locks::lock;
use holdfast_runtime::worker_turns_service::in_turns;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::error::{ClientError, ErrorCode};
use super::login::{ClientProfile, Encryption, LoginStep, MysqlLogin, PasswordProof};
use super::packet::{HEADER_BYTES, PacketWriter, first_payload, header};
use super::results::{PIECE_BYTES, UnsentRows};
use super::server_service::{ConnectionEntry, ListedConnection, MysqlFrontend};
use super::session::{CommandContext, Effect, MysqlSession};
use super::show::{ints, listing};
use super::translation::Translation;
use super::variables::ConnectionFacts;
use crate::QueryError;
use crate::admission::ClientId;
use crate::caller_view::check_token_keys;
use crate::serve::offload_service::compute;
use crate::serve::planning_service::columns_of;
use crate::serve::query_service::{QueryRequest, QueryResult};

/// The longest packet before a client has logged in. It may be a signed token with many keys.
const LOGIN_BYTES: usize = 64 << 10;
const READ_BYTES: usize = 4 << 10;
/// Between two checks of a connection's password, whatever its client does.
const PASSWORD_CHECK: Duration = Duration::from_secs(5);

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

async fn send(stream: &mut dyn Stream, out: &mut PacketWriter) -> io::Result<()> {
    stream.write_all(&out.bytes).await?;
    out.bytes.clear();
    out.bytes.shrink_to(2 * PIECE_BYTES);
    stream.flush().await
}

/// Tells the client why its connection ends.
async fn refuse<T>(stream: &mut dyn Stream, sequence: u8, error: ClientError) -> io::Result<T> {
    let mut out = PacketWriter { bytes: Vec::new(), sequence };
    out.error(&error);
    send(stream, &mut out).await?;
    Err(io::Error::other(error.message))
}

impl MysqlFrontend {
    pub async fn serve(&self, stream: TcpStream) {
        if let Err(error) = self.converse(stream).await {
            debug!(%error, "a connection of a MySQL client has ended");
        }
    }

    async fn converse(&self, mut stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let listed = match self.add(stream.peer_addr()?) {
            Ok(listed) => listed,
            Err(error) => return refuse(&mut stream, 0, error).await,
        };
        let served = async {
            let mut connection =
                timeout(self.deps.limits.login_timeout.duration(), listed.log_in(Box::new(stream))).await??;
            let proof = connection.proof.clone();
            tokio::select! {
                biased;
                ended = in_turns(listed.entry.tenant(), connection.run()) => ended,
                () = self.outlived(&proof) => Ok(()),
            }
        };
        tokio::select! {
            biased;
            () = listed.entry.killed.notified() => Ok(()),
            ended = served => ended,
        }
    }

    /// Resolves a while after the token has ended: a client that sends a statement meanwhile is told why.
    async fn outlived(&self, proof: &PasswordProof) {
        let mut was_refused = false;
        loop {
            sleep(PASSWORD_CHECK).await;
            let is_refused = self.caller(proof).is_err();
            if std::mem::replace(&mut was_refused, is_refused) && is_refused {
                return;
            }
        }
    }

    fn caller(&self, proof: &PasswordProof) -> Result<Arc<Caller>, ClientError> {
        self.deps.passwords.caller(proof).map_err(|reason| ErrorCode::AccessDenied.because(reason))
    }
}

impl ListedConnection<'_> {
    async fn log_in(&self, mut stream: Box<dyn Stream>) -> io::Result<Connection<'_>> {
        let (deps, mut random, mut out) = (&self.server.deps, [0; 20], PacketWriter::default());
        getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
        let encryption = if deps.tls.is_some() { Encryption::Offered } else { Encryption::Unavailable };
        let mut login = MysqlLogin::new(random, encryption, self.entry.peer.ip().to_canonical().is_loopback());
        login.greet(self.entry.id, &mut out);
        let admitted = loop {
            send(&mut stream, &mut out).await?;
            let payload = read_login_packet(&mut stream, &mut out.sequence).await?;
            match login.step(&payload, &*deps.passwords, &mut out) {
                Ok(LoginStep::Read) => {}
                Ok(LoginStep::StartTls) => {
                    stream = Box::new(deps.tls.as_ref().expect("TLS was offered").accept(stream).await?)
                }
                Ok(LoginStep::Proved(proof)) => {
                    break self.session(login.client, &proof).map(|session| (session, proof));
                }
                Err(error) => break Err(error),
            }
        };
        match &admitted {
            Ok((session, _)) => session.end().ok(&mut out),
            Err(error) => {
                deps.passwords.note_refusal(self.entry.peer.ip(), &error.message);
                out.error(error);
            }
        }
        send(&mut stream, &mut out).await?;
        let (session, proof) = admitted.map_err(|error| io::Error::other(error.message))?;
        Ok(Connection { server: self.server, entry: &self.entry, stream, input: BytesMut::new(), session, proof })
    }

    fn session(&self, client: ClientProfile, proof: &PasswordProof) -> Result<MysqlSession, ClientError> {
        self.server.admit(&self.entry, self.server.caller(proof)?)?;
        let (catalog, limits) = (self.server.deps.service.catalog(), self.server.deps.limits.clone());
        let (database, calendar) = (catalog.database().into(), catalog.calendar().clone());
        let facts = ConnectionFacts {
            id: self.entry.id,
            user: client.user,
            database,
            calendar,
            collation: catalog.collation(),
            limits,
        };
        let mut memory = self.server.statements.nothing(self.entry.client());
        let mut session =
            MysqlSession::new(facts, client.capabilities).reserving(Box::new(move |bytes| memory.try_resize(bytes)));
        session.variables.uses_catalog =
            !client.database.is_empty() && session.variables.is_catalog(&client.database)?;
        Ok(session)
    }
}

/// Reads no byte ahead: what follows may belong to TLS. Sets the number of the reply.
async fn read_login_packet(stream: &mut dyn Stream, sequence: &mut u8) -> io::Result<Vec<u8>> {
    let mut first = [0; HEADER_BYTES];
    stream.read_exact(&mut first).await?;
    let (length, number) = header(first);
    *sequence = number.wrapping_add(1);
    if length > LOGIN_BYTES {
        let reason = format!("this port speaks MySQL's protocol, and a login may have {LOGIN_BYTES} bytes");
        return refuse(stream, *sequence, ErrorCode::PacketTooLarge.because(reason)).await;
    }
    let mut payload = vec![0; length];
    stream.read_exact(&mut payload).await?;
    Ok(payload)
}

struct Connection<'a> {
    server: &'a MysqlFrontend,
    entry: &'a ConnectionEntry,
    stream: Box<dyn Stream>,
    input: BytesMut,
    session: MysqlSession,
    proof: PasswordProof,
}

impl Connection<'_> {
    async fn run(&mut self) -> io::Result<()> {
        let MysqlFrontend { deps, translations, .. } = self.server;
        let patience = deps.limits.unread_timeout.duration();
        loop {
            // Large answers, and statements that were sent ahead, give other connections their turns.
            if self.session.has_more() || !self.input.is_empty() {
                yield_now().await;
            }
            let command = if self.session.has_more() { None } else { Some(self.read_command().await?) };
            let caller = match self.server.caller(&self.proof) {
                Ok(caller) => caller,
                Err(error) => {
                    let sequence = if command.is_some() { 1 } else { self.session.out.sequence };
                    return timeout(patience, refuse(&mut self.stream, sequence, error)).await?;
                }
            };
            let context = CommandContext {
                catalog: &deps.service.catalog(),
                caller: &caller,
                translations,
                now_ms: deps.service.now_ms(),
            };
            let effect = match command {
                Some(payload) => self.session.command(&payload, &context),
                None => self.session.resume(&context),
            };
            let done = match effect {
                Ok(Effect::Close) => return Ok(()),
                Ok(effect) => self.carry_out(effect, &context).await,
                Err(error) => Err(error),
            };
            done.unwrap_or_else(|error| self.session.fail(error));
            timeout(patience, send(&mut self.stream, &mut self.session.out)).await??;
            if !self.session.has_more() {
                *lock(&self.entry.running) = None;
            }
        }
    }

    async fn read_command(&mut self) -> io::Result<BytesMut> {
        let limits = &self.server.deps.limits;
        loop {
            match first_payload(&self.input, limits.packet.bytes()).map(|payload| payload.map(<[u8]>::len)) {
                Ok(Some(length)) => {
                    self.input.advance(HEADER_BYTES);
                    return Ok(self.input.split_to(length));
                }
                Ok(None) => self.input.reserve(READ_BYTES),
                Err(error) => return timeout(limits.unread_timeout.duration(), self.refuse_packet(error)).await?,
            }
            let patience = if self.session.has_cursors() { limits.unread_timeout } else { limits.idle_timeout };
            match timeout(patience.duration(), self.stream.read_buf(&mut self.input)).await {
                Err(_) if self.session.has_cursors() => {
                    self.session.close_unread_cursors(self.server.deps.service.now_ms())
                }
                Ok(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => _ = read??,
            }
        }
    }

    /// A client reads no error before it has sent its packet, so the rest of it is skipped.
    async fn refuse_packet<T>(&mut self, error: ClientError) -> io::Result<T> {
        /// A packet of this length goes on in the next one.
        const FULL: usize = 0xff_ffff;
        let (mut rest, mut first) = (AsyncReadExt::chain(&self.input[..], &mut self.stream), [0; HEADER_BYTES]);
        loop {
            rest.read_exact(&mut first).await?;
            let (length, number) = header(first);
            tokio::io::copy(&mut (&mut rest).take(length as u64), &mut tokio::io::sink()).await?;
            if length < FULL {
                return refuse(&mut self.stream, number.wrapping_add(1), error).await;
            }
        }
    }

    async fn carry_out(&mut self, effect: Effect, context: &CommandContext<'_>) -> Result<Effect, ClientError> {
        let (service, caller) = (&self.server.deps.service, context.caller);
        let client = caller.tenant.map_or_else(|| ClientId::of_address(self.entry.peer.ip()), ClientId);
        let effect = match effect {
            Effect::Read(statement) => {
                let catalog = service.catalog();
                let own = caller.clone();
                let now_ms = context.now_ms;
                let share = service.pools.share(client, caller);
                let read = compute(&share, move |limit| statement.read(&catalog, &own, now_ms, limit));
                let read = service.by_deadline(service.deadline(), read).await??;
                self.session.understood(read, context)?
            }
            other => other,
        };
        match effect {
            Effect::Send | Effect::Close | Effect::Read(_) => Ok(effect),
            Effect::Answer(query) => self.answer(&query, client, context).await,
            Effect::Describe(query, parameters) => {
                let _permit = service.pools.slots.acquire(client, context.now_ms).map_err(QueryError::from)?;
                let columns = columns_of(
                    service.pools.share(client, caller),
                    service.plans(),
                    &query.sql,
                    caller,
                    context.now_ms,
                );
                let columns = service.by_deadline(service.deadline(), Box::pin(columns)).await;
                self.session.described(&query, parameters, columns)
            }
            Effect::Sleep(length, name) => {
                let deadline = service.settings().deadline;
                let slept = self
                    .interruptibly(format!("select {name}").into(), timeout(deadline.duration(), sleep(length)))
                    .await?;
                slept.map_err(|_| QueryError::Deadline(deadline.0))?;
                Ok(self.session.list(listing([(name.as_str(), ints([0]))]), context.now_ms))
            }
            Effect::ListConnections => Ok(self.session.list(self.server.list(caller), context.now_ms)),
            Effect::Kill { id, ends_connection } => {
                self.server.kill(id, ends_connection, caller).map(|()| self.session.ok())
            }
        }
    }

    async fn answer(
        &mut self,
        query: &Translation,
        client: ClientId,
        context: &CommandContext<'_>,
    ) -> Result<Effect, ClientError> {
        let (deps, variables) = (&self.server.deps, &mut self.session.variables);
        // After an error, the quality of an earlier answer would mislead.
        variables.quality.take_if(|_| query.reads_tables);
        check_token_keys(context.catalog, context.caller)?;
        let request = QueryRequest { requirement: variables.requirement, ..QueryRequest::plain(&query.sql, client) };
        let answer = self
            .interruptibly(query.source.clone(), pin!(deps.precomputation.answer_for(request, context.caller)))
            .await?;
        let QueryResult { rows, quality, .. } = answer.map_err(|error| query.error(error))?;
        let (bytes, mut memory) = (rows.get_array_memory_size(), None::<Box<dyn Send>>);
        if bytes > PIECE_BYTES || self.session.wants_cursor() {
            let reason = "too many answers wait for clients to read them ([query] unread_memory): try again, or narrow the query";
            memory = Some(Box::new(
                deps.service
                    .unread()
                    .try_reserve(client, bytes)
                    .ok_or_else(|| ErrorCode::LimitReached.because(reason))?,
            ));
        }
        Ok(self.session.answered(query, UnsentRows::new(rows, memory), quality, context.now_ms))
    }

    /// Gives the work up at `kill query`, at the session's time limit, and when the client has gone.
    async fn interruptibly<T>(&mut self, text: Arc<str>, work: impl Future<Output = T>) -> Result<T, ClientError> {
        let (entry, limit) = (self.entry, self.session.variables.time_limit);
        let interrupted = entry.interrupted.notified();
        *lock(&entry.running) = Some(text);
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = interrupted => Err(ErrorCode::Interrupted.because("the query was stopped by kill")),
            error = expired(limit) => Err(error),
            () = self.closed() => Err(ErrorCode::Interrupted.because("the client has closed the connection")),
        }
    }

    async fn closed(&mut self) {
        while self.input.len() < READ_BYTES {
            if !matches!(self.stream.read_buf(&mut self.input).await, Ok(1..)) {
                return;
            }
        }
        std::future::pending().await
    }
}

async fn expired(limit: Option<Millis>) -> ClientError {
    let Some(limit) = limit else { return std::future::pending().await };
    sleep(limit.duration()).await;
    ErrorCode::Deadline.because(format!("the query took longer than max_execution_time, {} ms", limit.0))
}
