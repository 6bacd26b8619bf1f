//! The connection trait of redis-rs, which brings its typed commands, pipelines and scripts.

use redis::aio::ConnectionLike;
use redis::{Arg, Cmd, FromRedisValue, ParsingError, RedisError, RedisFuture, RedisResult};
use serde::de::DeserializeOwned;

use crate::{Client, Command, Error, Json, Pipeline, Value, WatchedKeys};

/// A [`Client`] as a connection of redis-rs; made by [`Client::redis`]. Cloning it is cheap.
///
/// Commands run as with [`Client::run`], pipelines as with [`Pipeline::run`], and atomic ones as with [`Pipeline::exec`].
/// WATCH is refused: use [`Client::watch_keys`], whose result is a connection for one atomic pipeline.
///
/// Errors have the [codes](RedisError::code) of the server: `INDETERMINATE` when the command
/// [may have run](Error::may_have_run), `TRYAGAIN` when it timed out before it ran, and `CROSSSLOT`. A pipeline that is not
/// atomic has [an error for each command](RedisError::into_server_errors) that failed; the others have run.
///
/// ```no_run
#[doc = include_str!("../examples/redis_rs.rs")]
/// ```
#[derive(Debug, Clone)]
pub struct RedisConnection(Client);

impl Client {
    /// Returns a handle for the typed commands, pipelines and scripts of redis-rs.
    pub fn redis(&self) -> RedisConnection {
        RedisConnection(self.clone())
    }
}

impl ConnectionLike for RedisConnection {
    fn req_packed_command<'a>(&'a mut self, cmd: &'a Cmd) -> RedisFuture<'a, redis::Value> {
        Box::pin(run_command(&self.0, cmd))
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a redis::Pipeline,
        _offset: usize,
        _count: usize,
    ) -> RedisFuture<'a, Vec<redis::Value>> {
        Box::pin(run_pipeline(to_pipeline(&self.0, pipeline), pipeline.is_transaction(), None))
    }

    fn get_db(&self) -> i64 {
        self.0.shared.options.database.into()
    }
}

/// Runs one atomic pipeline as with [`WatchedKeys::exec`], and everything else through the client. Query that pipeline as an
/// `Option`, which is `None` when it has not run.
impl ConnectionLike for WatchedKeys {
    fn req_packed_command<'a>(&'a mut self, cmd: &'a Cmd) -> RedisFuture<'a, redis::Value> {
        Box::pin(run_command(&self.client, cmd))
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a redis::Pipeline,
        _offset: usize,
        _count: usize,
    ) -> RedisFuture<'a, Vec<redis::Value>> {
        Box::pin(run_pipeline(
            to_pipeline(&self.client, pipeline),
            pipeline.is_transaction(),
            Some(self),
        ))
    }

    fn get_db(&self) -> i64 {
        self.client.redis().get_db()
    }
}

impl<T: DeserializeOwned> FromRedisValue for Json<T> {
    fn from_redis_value(value: redis::Value) -> Result<Self, ParsingError> {
        match value {
            redis::Value::BulkString(bytes) => {
                Self::decode(bytes).map_err(|it| it.to_string().into())
            }
            redis::Value::Nil => Err("there is no value; read it as an Option".into()),
            _ => Err("the reply is not a string, so it cannot be JSON".into()),
        }
    }
}

impl From<Error> for RedisError {
    fn from(error: Error) -> Self {
        let line = match &error {
            Error::Server(error) => error.to_string(),
            _ => format!("{} {error}", error.code()),
        };
        // Only the parser of redis-rs gives an error its kind, by which `Script` recognises NOSCRIPT.
        let reply = format!("-{}\r\n", line.replace(['\r', '\n'], " "));
        match redis::parse_redis_value(reply.as_bytes()) {
            Ok(redis::Value::ServerError(error)) => error.into(),
            _ => (redis::ErrorKind::Parse, "invalid error reply", line).into(),
        }
    }
}

async fn run_command(client: &Client, cmd: &Cmd) -> RedisResult<redis::Value> {
    to_reply(client.run(to_command(cmd)?).await?)
}

/// Returns the replies that redis-rs expects: that to EXEC for a transaction, else one for each command.
async fn run_pipeline(
    pipeline: RedisResult<Pipeline>,
    is_atomic: bool,
    watched: Option<&mut WatchedKeys>,
) -> RedisResult<Vec<redis::Value>> {
    let results = match watched {
        _ if !is_atomic => return to_replies(pipeline?.run().await),
        Some(watched) => watched.exec_once(pipeline?).await?,
        None => Some(pipeline?.exec().await?),
    };
    Ok(vec![results.map(to_replies).transpose()?.map_or(redis::Value::Nil, redis::Value::Array)])
}

fn to_pipeline(client: &Client, pipeline: &redis::Pipeline) -> RedisResult<Pipeline> {
    pipeline.cmd_iter().try_fold(client.pipeline(), |all, cmd| Ok(all.command(to_command(cmd)?)))
}

fn to_command(cmd: &Cmd) -> RedisResult<Command> {
    let plain =
        cmd.args_iter().map(|arg| if let Arg::Simple(arg) = arg { Some(arg) } else { None });
    if let Some(args) = plain.collect::<Option<Vec<_>>>() {
        return Ok(Command::from_args(args));
    }
    // The value of a scan's cursor shows only in the encoded request.
    let request = redis::parse_redis_value(&cmd.get_packed_command())?;
    Ok(Command::from_args(redis::from_redis_value::<Vec<Vec<u8>>>(request)?))
}

fn to_replies(
    results: impl IntoIterator<Item = Result<Value, Error>>,
) -> RedisResult<Vec<redis::Value>> {
    results.into_iter().map(|result| result.map_or_else(to_error_reply, to_reply)).collect()
}

fn to_error_reply(error: Error) -> RedisResult<redis::Value> {
    RedisError::from(error).try_into().map(redis::Value::ServerError)
}

fn to_reply(value: Value) -> RedisResult<redis::Value> {
    let all = |values: Vec<Value>| values.into_iter().map(to_reply).collect::<RedisResult<_>>();
    Ok(match value {
        Value::Null => redis::Value::Nil,
        Value::Boolean(flag) => redis::Value::Boolean(flag),
        Value::Integer(number) => redis::Value::Int(number),
        Value::Double(number) => redis::Value::Double(number),
        Value::Simple(line) if line == "OK" => redis::Value::Okay,
        Value::Simple(line) => redis::Value::SimpleString(String::from_utf8_lossy(&line).into()),
        // The type for big numbers depends on the features of redis-rs; RESP2 has them as strings too.
        Value::Bulk(bytes) | Value::BigNumber(bytes) => redis::Value::BulkString(bytes.into()),
        Value::Error(error) => to_error_reply(error.into())?,
        Value::Array(values) | Value::Push(values) => redis::Value::Array(all(values)?),
        Value::Set(values) => redis::Value::Set(all(values)?),
        Value::Map(pairs) => {
            let pairs =
                pairs.into_iter().map(|(key, value)| Ok((to_reply(key)?, to_reply(value)?)));
            redis::Value::Map(pairs.collect::<RedisResult<_>>()?)
        }
    })
}
