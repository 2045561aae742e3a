//! Reads the configuration and ACL files of Redis and Valkey into directives. Errors never quote a value.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use trellis::base::glob;
use trellis::options::text::{self, BINARY, BOM, Text};
use trellis::protocol::resp::inline;

use crate::failure::Failure;

/// The users of a cluster cannot take more.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Limits on the files that one configuration reads, and on their nesting.
const FILES_MAX: usize = 1024;
const DEPTH_MAX: usize = 32;

/// One line of a file.
#[derive(Clone)]
pub(crate) struct Directive {
    /// `FILE:LINE`.
    pub(crate) place: String,
    /// In lower case. The name of a Sentinel directive has two words.
    pub(crate) name: String,
    pub(crate) args: Vec<Bytes>,
}

impl Directive {
    pub(crate) fn invalid(&self, reason: &str) -> Failure {
        syntax_error(&self.place, &format!("{}: {reason}", self.name), &self.args.concat())
    }

    /// The only argument.
    pub(crate) fn value(&self) -> Result<&Bytes, Failure> {
        match &self.args[..] {
            [value] => Ok(value),
            _ => Err(self.invalid("expected one value; quote one that has spaces, and put a comment on its own line")),
        }
    }

    pub(crate) fn text(&self) -> Result<&str, Failure> {
        str::from_utf8(self.value()?).map_err(|_| self.invalid("expected text"))
    }

    /// The words of all arguments, in lower case. Redis also accepts a list as one quoted argument.
    pub(crate) fn words(&self) -> Vec<String> {
        let joined = self.args.join(&b' ').to_ascii_lowercase();
        String::from_utf8_lossy(&joined).split_ascii_whitespace().map(str::to_owned).collect()
    }
}

/// Adds the likely cause, if `line` has a character that is hard to see.
pub(crate) fn syntax_error(place: &str, reason: &str, line: &[u8]) -> Failure {
    Failure::Usage(match text::hint(line) {
        Some(hint) => format!("{place}: {reason}; {hint}"),
        None => format!("{place}: {reason}"),
    })
}

/// Returns the place and content of each line that is not blank or a comment. As in Redis, any bytes are allowed.
fn lines(path: &Path) -> Result<Vec<(String, Vec<u8>)>, Failure> {
    let mut bytes = Vec::new();
    let unreadable = |reason: &str| Failure::Usage(format!("{}: {reason}", path.display()));
    let input = File::open(path).and_then(Text::new);
    let read = input.and_then(|input| input.into_reader().take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| unreadable(&error.to_string()))? as u64 > FILE_BYTES_MAX {
        return Err(unreadable(&format!("larger than {} MiB", FILE_BYTES_MAX >> 20)));
    } else if bytes.contains(&0) {
        return Err(unreadable(BINARY));
    }

    let mut lines = Vec::new();
    for (index, line) in bytes.split(|byte| *byte == b'\n').enumerate() {
        let line = line.strip_prefix(BOM.as_bytes()).unwrap_or(line).trim_ascii();
        if !line.is_empty() && !line.starts_with(b"#") {
            lines.push((format!("{}:{}", path.display(), index + 1), line.to_vec()));
        }
    }
    Ok(lines)
}

/// Reads an ACL file.
pub(crate) fn read_acl(path: &Path) -> Result<Vec<Directive>, Failure> {
    lines(path)?.into_iter().map(|(place, line)| acl_line(place, &line)).collect()
}

/// Parses a line of an ACL file or of `ACL LIST`, in which quotes and backslashes are ordinary characters.
pub(crate) fn acl_line(place: String, line: &[u8]) -> Result<Directive, Failure> {
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    if !words.next().is_some_and(|first| first.eq_ignore_ascii_case(b"user")) {
        return Err(syntax_error(&place, "expected `user NAME RULE...`, as in a Redis ACL file", line));
    }
    Ok(Directive { place, name: "user".into(), args: words.map(Bytes::copy_from_slice).collect() })
}

/// A configuration file, with its includes expanded in place.
#[derive(Default)]
pub(crate) struct RedisConfig {
    pub(crate) directives: Vec<Directive>,
    /// The directory of the main file.
    base: PathBuf,
    /// The working directory, if `dir` has set an absolute one.
    working_dir: Option<PathBuf>,
    /// The files that are being read.
    open: Vec<PathBuf>,
    files: usize,
}

impl RedisConfig {
    /// An `include` remains among the directives only if its pattern matches no file.
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let mut config = Self { base: path.parent().unwrap_or(path).to_owned(), ..Self::default() };
        config.add_file(path)?;
        Ok(config)
    }

    fn add_file(&mut self, path: &Path) -> Result<(), Failure> {
        self.open.push(identity(path));
        self.files += 1;

        for (place, line) in lines(path)? {
            let directive = parse(place, &line)?;
            match directive.name.as_str() {
                // The line has only vertical tabs, which Redis also treats as spaces.
                "" => {}
                "include" => self.include(directive)?,
                "dir" => {
                    let dir = self.working_dir.take().unwrap_or_default().join(OsStr::from_bytes(directive.value()?));
                    self.working_dir = dir.is_absolute().then_some(dir);
                    self.directives.push(directive);
                }
                _ => self.directives.push(directive),
            }
        }

        self.open.pop();
        Ok(())
    }

    fn include(&mut self, directive: Directive) -> Result<(), Failure> {
        let is_pattern = has_wildcard(directive.value()?);
        let files = if is_pattern { self.find(&directive, true)? } else { vec![self.file(&directive)?] };
        for file in &files {
            if self.open.contains(&identity(file)) {
                return Err(directive.invalid(&format!("{} includes itself", file.display())));
            } else if self.files == FILES_MAX || self.open.len() == DEPTH_MAX {
                return Err(directive.invalid(&format!("more than {FILES_MAX} files or {DEPTH_MAX} levels")));
            }
            self.add_file(file)?;
        }

        if files.is_empty() {
            self.directives.push(directive);
        }
        Ok(())
    }

    /// The existing file that a directive names.
    pub(crate) fn file(&self, directive: &Directive) -> Result<PathBuf, Failure> {
        let name = String::from_utf8_lossy(directive.value()?);
        self.find(directive, false)?.pop().ok_or_else(|| directive.invalid(&format!("{name} does not exist")))
    }

    /// Redis resolves a relative path against its working directory. That is unknown unless `dir` has set it, so this
    /// also tries the current directory and that of the main file, which must not disagree.
    fn find(&self, directive: &Directive, is_pattern: bool) -> Result<Vec<PathBuf>, Failure> {
        let path = Path::new(OsStr::from_bytes(directive.value()?));
        let under = |dir: &Path| expand(dir, path, is_pattern).map_err(|error| directive.invalid(&error.to_string()));
        if let Some(found) = self.working_dir.as_deref().map(under).transpose()?.filter(|found| !found.is_empty()) {
            return Ok(found);
        }

        let beside = under(&self.base)?;
        let current = under(Path::new(""))?;
        let identities = |files: &[PathBuf]| files.iter().map(|file| identity(file)).collect::<Vec<_>>();
        if !beside.is_empty() && !current.is_empty() && identities(&beside) != identities(&current) {
            let path = path.display();
            let base = self.base.display();
            return Err(directive.invalid(&format!("{path} is in {base} and in this directory; write its full path")));
        }

        match (beside.is_empty() && current.is_empty(), path.file_name()) {
            // The files may have been copied from another machine into one directory.
            (true, Some(name)) if path.is_absolute() && !has_wildcard(name.as_bytes()) => {
                Ok(Vec::from_iter(Some(self.base.join(name)).filter(|file| file.is_file())))
            }
            _ => Ok(if beside.is_empty() { current } else { beside }),
        }
    }
}

fn parse(place: String, line: &[u8]) -> Result<Directive, Failure> {
    let mut args = inline::split(line).map_err(|_| syntax_error(&place, "unbalanced quotes", line))?.into_vec();
    let length = if args.len() > 1 && args[0].eq_ignore_ascii_case(b"sentinel") { 2 } else { args.len().min(1) };
    let name: Vec<Bytes> = args.drain(..length).collect();
    let is_name_byte = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
    if !name.iter().all(|word| word.first().is_some_and(u8::is_ascii_alphabetic) && word.iter().all(is_name_byte)) {
        return Err(syntax_error(&place, "expected a directive and its values, separated by spaces", line));
    }
    Ok(Directive { place, name: String::from_utf8_lossy(&name.join(&b' ')).to_ascii_lowercase(), args })
}

fn identity(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

fn has_wildcard(text: &[u8]) -> bool {
    text.iter().any(|byte| b"*?[".contains(byte))
}

/// The existing paths that `path` names under `dir`, sorted. A pattern matches as in a shell.
fn expand(dir: &Path, path: &Path, is_pattern: bool) -> io::Result<Vec<PathBuf>> {
    let mut found = vec![dir.to_owned()];
    for part in path {
        if !is_pattern || !has_wildcard(part.as_bytes()) {
            for path in &mut found {
                path.push(part);
            }
            continue;
        }

        let pattern = part.to_string_lossy().replace("[!", "[^");
        for dir in std::mem::take(&mut found) {
            let entries = match fs::read_dir(Path::new(".").join(&dir)) {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => continue,
                entries => entries.map_err(|error| io::Error::other(format!("{}: {error}", dir.display())))?,
            };
            for entry in entries {
                let name = entry?.file_name();
                let is_hidden = name.as_bytes().starts_with(b".") && !pattern.starts_with('.');
                if !is_hidden && glob::matches(pattern.as_bytes(), name.as_bytes()) {
                    found.push(dir.join(name));
                }
            }
        }
    }

    // Opening a path that cannot be examined gives the reason.
    found.retain(|path| path.try_exists().unwrap_or(!is_pattern));
    found.sort_by(|a, b| a.as_os_str().cmp(b.as_os_str()));
    Ok(found)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Writes files to a new directory. `DIR` in their text stands for it.
    pub(crate) fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text.replace("DIR", dir.path().to_str().unwrap())).unwrap();
        }
        dir
    }

    fn read(files: &[(&str, &str)]) -> Result<String, String> {
        let config = RedisConfig::read(&directory(files).path().join(files[0].0)).map_err(|error| error.to_string())?;
        let show = |one: &Directive| format!("{}={};", one.name, one.args.join(&b',').escape_ascii());
        Ok(config.directives.iter().filter(|one| one.name != "dir").map(show).collect())
    }

    #[test]
    fn lines_are_split_as_by_redis() {
        let text = "\u{feff}Port\t1\r\n\r\n\x0b\n  # it's a comment\r\nA \"b c\\x41\" 'd\\'' #e\r\nSENTINEL Monitor M";
        assert_eq!(read(&[("r", text)]).unwrap(), r"port=1;a=b cA,d\',#e;sentinel monitor=M;");
        assert_eq!(acl_line(String::new(), br#"user a  ~"b\x41"#).unwrap().args, ["a", r#"~"b\x41"#]);
    }

    #[test]
    fn includes_are_expanded_in_place_and_in_order() {
        let main = "a 1\ninclude conf.d/*.conf\ninclude none/*\ndir DIR/data\ninclude last\ninclude DIR/c*/[!2].conf";
        let files = [
            ("r", main),
            ("conf.d/2.conf", "c 3"),
            ("conf.d/1.conf", "b 2"),
            ("conf.d/.hidden.conf", "no 0"),
            ("conf.d/1.conf.bak", "no 0"),
            ("data/last", "d 4"),
            ("last", "no 0"),
        ];
        assert_eq!(read(&files).unwrap(), "a=1;b=2;c=3;include=none/*;d=4;b=2;");
    }

    #[test]
    fn errors_name_the_line_and_omit_values() {
        for (text, reason) in [
            ("\nrequirepass \"hunter2", "r:2: unbalanced quotes"),
            ("requirepass=hunter2", "r:1: expected a directive"),
            ("requirepass\u{a0}hunter2", "no-break space"),
            ("include missing", "r:1: include: missing does not exist"),
            ("include other", "r includes itself"),
            ("REDIS0011\0", "the file is binary"),
        ] {
            let error = read(&[("r", text), ("other", "include r")]).unwrap_err();
            assert!(error.contains(reason) && !error.contains("hunter2"), "{error}");
        }
    }
}
