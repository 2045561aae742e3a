//! Reads an RDB file record by record. It holds one value in memory at a time, and the function libraries.

use std::io::Read;

use bytes::Bytes;

use super::input::Input;
use super::value::Decoder;
use super::{Error, Result, TYPES_END, Value, module};

/// The first version whose files end with a checksum.
const CHECKSUM_VERSION_MIN: u16 = 5;
const MARK_BYTES: usize = 40;

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    /// The number of its database, which may exceed 15.
    pub database: u64,
    /// The key.
    pub name: Bytes,
    /// The expiry time, in Unix milliseconds.
    pub expires_at: Option<i64>,
    /// The value.
    pub value: Value,
}

/// An item of an RDB file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// A key.
    Key(Key),
    /// Something other than a key that Trellis cannot store.
    Unsupported {
        /// Identifies the item.
        name: String,
        /// Why it cannot be stored.
        reason: &'static str,
    },
}

/// Returns true if a file that starts with `head` claims to be an RDB file.
pub fn has_signature(head: &[u8]) -> bool {
    head.starts_with(b"REDIS0") || head.starts_with(b"VALKEY0")
}

/// Reads the records of an RDB file.
pub struct Reader<R> {
    decoder: Decoder<R>,
    version: u16,
    database: u64,
    stream_database: u64,
    is_aof_base: bool,
    libraries: Vec<Bytes>,
}

impl<R: Read> Reader<R> {
    /// Reads the header. A later version is accepted, as long as the file has only known types.
    ///
    /// # Errors
    /// The input is not an RDB file.
    pub fn new(source: R) -> Result<Self> {
        let mut input = Input::new(source, u64::MAX);
        let header: [u8; 9] = input.array()?;
        let digits = header.strip_prefix(b"REDIS").or(header.strip_prefix(b"VALKEY"));
        let version = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        let version = version.ok_or(Error::Damaged("it does not start with REDIS or VALKEY and a version"))?;
        Ok(Self {
            decoder: Decoder::new(input, header[0] == b'V'),
            version,
            database: 0,
            stream_database: 0,
            is_aof_base: false,
            libraries: Vec::new(),
        })
    }

    /// The number of bytes read.
    pub fn offset(&self) -> u64 {
        self.decoder.input.offset()
    }

    /// The database in which the replication stream that follows the file starts.
    pub fn stream_database(&self) -> u64 {
        self.stream_database
    }

    /// Returns true if the file is the start of an append-only file or directory, which has the later writes too.
    pub fn is_aof_base(&self) -> bool {
        self.is_aof_base
    }

    /// Takes the sources of the function libraries that [`Self::read`] has passed.
    pub fn take_libraries(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.libraries)
    }

    /// Returns the next record, or `None` once the checksum has been verified. Do not call it again after that.
    ///
    /// # Errors
    /// The file is damaged or unreadable, or has an item of an unknown type.
    pub fn read(&mut self) -> Result<Option<Record>> {
        let mut expires_at = None;
        loop {
            let is_valkey = self.decoder.is_valkey;
            let input = &mut self.decoder.input;
            // The codes are those of `RDB_OPCODE_*` in the servers' `rdb.h`.
            match input.byte()? {
                255 => return self.finish().map(|()| None),
                254 => self.database = input.number()?,
                253 => expires_at = Some(i64::from(i32::from_le_bytes(input.array()?)) * 1000),
                252 => expires_at = Some(input.time()?),
                // Table sizes.
                251 => _ = input.numbers::<2>()?,
                250 => {
                    let name = input.string()?;
                    let value = input.string()?;
                    if name == "repl-stream-db" {
                        self.stream_database = String::from_utf8_lossy(&value).parse().unwrap_or(0);
                    }
                    self.is_aof_base |= (name == "aof-base" || name == "aof-preamble") && value == "1";
                }
                // Access frequency and idle time.
                249 => _ = input.byte()?,
                248 => _ = input.number()?,
                // Every loaded module may save settings, even if no key uses it. Its keys are reported.
                247 => input.number().and_then(|_id| module::skip_items(input))?,
                super::LIBRARY => self.libraries.push(input.string()?),
                // The size of a cluster slot.
                244 => _ = input.numbers::<3>()?,
                // Data that modules have attached to the next key.
                243 if !is_valkey => {
                    for _ in 0..input.number()? {
                        self.decoder.input.array::<4>()?;
                        module::skip_items(&mut self.decoder.input)?;
                    }
                }
                242 if !is_valkey => self.decoder.read_template()?,
                kind @ TYPES_END.. => return Err(Error::UnknownType(kind)),
                kind => {
                    let name = input.string()?;
                    let value = self.decoder.value(kind)?;
                    return Ok(Some(Record::Key(Key { database: self.database, name, expires_at, value })));
                }
            }
        }
    }

    fn finish(&mut self) -> Result<()> {
        let input = &mut self.decoder.input;
        let computed = input.checksum();
        // A server with `rdbchecksum no` writes zero.
        if self.version >= CHECKSUM_VERSION_MIN && ![0, computed].contains(&u64::from_le_bytes(input.array()?)) {
            return Err(Error::Damaged("the checksum is wrong"));
        }
        // `redis-cli --rdb -` leaves the mark that ends a diskless transfer.
        let trailer = input.trailer(MARK_BYTES as u64 + 1)?;
        if ![0, MARK_BYTES].contains(&trailer.len()) || !trailer.iter().all(u8::is_ascii_hexdigit) {
            return Err(Error::Damaged(
                "there are bytes after its end; instead of an append-only file, use one from BGSAVE",
            ));
        }
        Ok(())
    }
}
