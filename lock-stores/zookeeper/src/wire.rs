//! How ZooKeeper's messages are written. Their fields are listed in the server's `zookeeper.jute`.
//!
//! A message is a *frame*: its length, and then its fields in order, without names or tags. Numbers are big-endian.
//! Strings, bytes and lists begin with their length, which is -1 for Java's `null`.

use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::error::Error;

/// The numbers of the operations that locks need.
pub(super) mod op {
    pub(crate) const CLOSE_SESSION: i32 = -11;
    /// In the results of a transaction, this stands for each of its operations if one has failed.
    pub(crate) const ERROR: i32 = -1;
    pub(crate) const CREATE: i32 = 1;
    pub(crate) const DELETE: i32 = 2;
    pub(crate) const GET_DATA: i32 = 4;
    pub(crate) const SET_DATA: i32 = 5;
    pub(crate) const GET_ACL: i32 = 6;
    pub(crate) const GET_CHILDREN: i32 = 8;
    pub(crate) const SYNC: i32 = 9;
    pub(crate) const PING: i32 = 11;
    pub(crate) const MULTI: i32 = 14;
    /// Like `CREATE`, with a `Stat` in the reply.
    pub(crate) const CREATE2: i32 = 15;
    pub(crate) const REMOVE_WATCHES: i32 = 18;
    pub(crate) const CREATE_CONTAINER: i32 = 19;
    pub(crate) const AUTH: i32 = 100;
    pub(crate) const GET_EPHEMERALS: i32 = 103;
    pub(crate) const ADD_WATCH: i32 = 106;
}

/// The metadata of a node, as far as locks need it.
#[derive(Debug)]
pub(super) struct Stat {
    /// The transaction that created the node.
    pub(super) czxid: i64,
    /// The transaction that last changed it.
    pub(super) mzxid: i64,
    /// The leader's time at that change, in milliseconds.
    pub(super) mtime: i64,
    /// The session that the node ends with; zero if there is none.
    pub(super) ephemeral_owner: i64,
    pub(super) num_children: i32,
}

/// The rights of one identity on a node. This has no `Debug`, because `id` may contain the digest of a password.
#[derive(Clone)]
pub(super) struct Acl {
    pub(super) rights: i32,
    pub(super) scheme: String,
    pub(super) id: String,
}

/// Writes the fields of a message.
#[derive(Default)]
pub(super) struct Writer(Vec<u8>);

impl Writer {
    pub(super) fn bool(mut self, value: bool) -> Self {
        self.0.push(value.into());
        self
    }

    pub(super) fn int(mut self, value: i32) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    pub(super) fn long(mut self, value: i64) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    /// Writes bytes or a string.
    pub(super) fn bytes(self, value: impl AsRef<[u8]>) -> Self {
        let mut writer = self.length(value.as_ref().len());
        writer.0.extend_from_slice(value.as_ref());
        writer
    }

    pub(super) fn acl(self, acl: &[Acl]) -> Self {
        let entry =
            |writer: Self, acl: &Acl| writer.int(acl.rights).bytes(&acl.scheme).bytes(&acl.id);
        acl.iter().fold(self.length(acl.len()), entry)
    }

    /// Appends a frame with these fields.
    pub(super) fn frame(self, fields: &Self) -> Self {
        self.bytes(&fields.0)
    }

    /// Appends the frame of a request. The server repeats `xid` in its reply.
    pub(super) fn request(self, xid: i32, op: i32, fields: &Self) -> Self {
        let mut writer = self.length(2 * size_of::<i32>() + fields.0.len()).int(xid).int(op);
        writer.0.extend_from_slice(&fields.0);
        writer
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    fn length(self, length: usize) -> Self {
        // A server closes the connection at any length beyond its limit, which is 1 MB by default.
        self.int(length.try_into().unwrap_or(i32::MAX))
    }
}

/// Reads the fields of a message. Each method fails with [`Error::InvalidReply`] if the message ends too early.
pub(super) struct Reader {
    frame: Vec<u8>,
    at: usize,
}

impl Reader {
    /// Receives the next frame, unless it is longer than `limit`.
    pub(super) async fn receive(
        socket: &mut (impl AsyncRead + Unpin),
        limit: u32,
    ) -> Result<Self, Error> {
        let length = socket.read_u32().await.map_err(|_| Error::ConnectionLoss)?;
        if length > limit {
            return Err(Error::InvalidReply);
        }
        // The buffer grows with the bytes that arrive, so a wrong length cannot make us allocate gigabytes.
        let mut frame = Vec::with_capacity(length.min(4_096) as usize);
        match socket.take(length.into()).read_to_end(&mut frame).await {
            Ok(read) if read == length as usize => Ok(Self { frame, at: 0 }),
            _ => Err(Error::ConnectionLoss),
        }
    }

    /// Reads what each reply begins with: the `xid` of its request, and whether that has succeeded.
    pub(super) fn header(&mut self) -> Result<(i32, Result<(), Error>), Error> {
        let xid = self.int()?;
        let _zxid = self.long()?;
        let code = self.int()?;
        Ok((xid, if code == 0 { Ok(()) } else { Err(Error::from_code(code)) }))
    }

    pub(super) fn bool(&mut self) -> Result<bool, Error> {
        Ok(self.array()? != [0])
    }

    pub(super) fn int(&mut self) -> Result<i32, Error> {
        self.array().map(i32::from_be_bytes)
    }

    pub(super) fn long(&mut self) -> Result<i64, Error> {
        self.array().map(i64::from_be_bytes)
    }

    pub(super) fn bytes(&mut self) -> Result<Vec<u8>, Error> {
        let length = self.length()?;
        self.take(length).map(Vec::from)
    }

    pub(super) fn string(&mut self) -> Result<String, Error> {
        String::from_utf8(self.bytes()?).map_err(|_| Error::InvalidReply)
    }

    pub(super) fn strings(&mut self) -> Result<Vec<String>, Error> {
        (0..self.length()?).map(|_| self.string()).collect()
    }

    pub(super) fn acl(&mut self) -> Result<Vec<Acl>, Error> {
        (0..self.length()?)
            .map(|_| Ok(Acl { rights: self.int()?, scheme: self.string()?, id: self.string()? }))
            .collect()
    }

    pub(super) fn stat(&mut self) -> Result<Stat, Error> {
        let czxid = self.long()?;
        let mzxid = self.long()?;
        let _ctime = self.long()?;
        let mtime = self.long()?;
        let _versions = (self.int()?, self.int()?, self.int()?);
        let ephemeral_owner = self.long()?;
        let _data_length = self.int()?;
        let num_children = self.int()?;
        let _pzxid = self.long()?;
        Ok(Stat { czxid, mzxid, mtime, ephemeral_owner, num_children })
    }

    /// Reads a length. `null` counts as empty; it is the content of a node that `zkCli.sh` creates without any.
    fn length(&mut self) -> Result<usize, Error> {
        match self.int()? {
            -1 => Ok(0),
            length => length.try_into().map_err(|_| Error::InvalidReply),
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        self.take(N)?.try_into().map_err(|_| Error::InvalidReply)
    }

    fn take(&mut self, length: usize) -> Result<&[u8], Error> {
        let bytes = self.frame[self.at..].get(..length).ok_or(Error::InvalidReply)?;
        self.at += length;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn reader(fields: Writer) -> Reader {
        Reader::receive(&mut Writer::default().frame(&fields).as_bytes(), 100).await.unwrap()
    }

    #[tokio::test]
    async fn reads_null_as_empty() {
        let mut reader = reader(Writer::default().int(-1).int(-1).bytes("next")).await;
        assert_eq!((reader.bytes(), reader.strings()), (Ok(vec![]), Ok(vec![])));
        assert_eq!(reader.string().unwrap(), "next");
    }

    /// A truncated list could make a waiter believe that it holds the lock.
    #[tokio::test]
    async fn rejects_a_list_that_is_not_whole() {
        let list = |count| Writer::default().int(count).bytes("a");
        for fields in [list(2), list(i32::MAX), list(-2), list(2).int(9), list(2).bytes([0xff])] {
            assert_eq!(reader(fields).await.strings(), Err(Error::InvalidReply));
        }
    }

    #[tokio::test]
    async fn rejects_a_frame_that_is_cut_off_or_too_long() {
        let receive = async |mut bytes: &[u8]| Reader::receive(&mut bytes, 100).await.err();
        assert_eq!(receive(&[0, 0, 0, 2, 7]).await, Some(Error::ConnectionLoss));
        assert_eq!(receive(b"HTTP/1.1 400").await, Some(Error::InvalidReply));
    }
}
