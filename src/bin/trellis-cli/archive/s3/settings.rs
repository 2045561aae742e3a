//! Reads the variables and files that AWS's tools share: <https://docs.aws.amazon.com/sdkref/latest/guide/>.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use url::Url;

use super::http::Server;
use crate::archive::folder::path_error;

const REGION_DEFAULT: &str = "us-east-1";

/// An empty variable counts as unset.
pub(super) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// The selected profile's names and values. The first occurrence of a name counts.
pub(super) struct Settings(Vec<(String, String)>);

impl Settings {
    pub(super) fn load() -> io::Result<Self> {
        let selected = variable("AWS_PROFILE");
        let profile = selected.as_deref().unwrap_or("default");
        let config = read("AWS_CONFIG_FILE", "config")?;

        let mut settings = Self(section(&read("AWS_SHARED_CREDENTIALS_FILE", "credentials")?, &[profile]));
        settings.0.extend(section(&config, &["profile", profile]));
        if profile == "default" {
            settings.0.extend(section(&config, &[profile]));
        }
        if let Some(name) = settings.of_profile("services").map(str::to_owned) {
            settings.0.extend(section(&config, &["services", &name]));
        }

        if profile != "default" && settings.0.is_empty() {
            return Err(io::Error::other(format!("AWS_PROFILE names `{profile}`, which no AWS file defines")));
        }
        Ok(settings)
    }

    pub(super) fn of_profile(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    fn get(&self, variables: &[&str], names: &[&str]) -> Option<String> {
        let of_profile = || names.iter().find_map(|name| self.of_profile(name)).map(str::to_owned);
        variables.iter().find_map(|name| variable(name)).or_else(of_profile)
    }

    pub(super) fn region(&self) -> io::Result<String> {
        let region = self.get(&["AWS_REGION", "AWS_DEFAULT_REGION"], &["region"]).unwrap_or(REGION_DEFAULT.into());
        // It becomes part of a host name.
        if !region.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_') {
            return Err(io::Error::other("AWS_REGION, or the profile's region, is not the name of a region"));
        }
        Ok(region)
    }

    /// The URL of `s3` or `sts`, and whether it is AWS's default.
    pub(super) fn endpoint(&self, service: &str) -> io::Result<(Url, bool)> {
        let own_variable = format!("AWS_ENDPOINT_URL_{}", service.to_uppercase());
        let own_name = format!("{service}.endpoint_url");
        let chosen = self.get(&[&own_variable, "AWS_ENDPOINT_URL"], &[&own_name, "endpoint_url"]);

        let region = self.region()?;
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let url = Url::parse(chosen.as_deref().unwrap_or(&format!("https://{service}.{region}.{domain}")));
        let url = url.ok().filter(|url| ["http", "https"].contains(&url.scheme()));
        let reason = "AWS_ENDPOINT_URL, or another endpoint setting, must start with https:// or http:// and a host";
        Ok((url.ok_or_else(|| io::Error::other(reason))?, chosen.is_none()))
    }

    pub(super) fn server(&self, url: &Url) -> io::Result<Server> {
        let Some(path) = self.get(&["AWS_CA_BUNDLE"], &["ca_bundle"]) else { return Server::new(url, None) };
        let server = fs::read_to_string(&path).and_then(|ca| Server::new(url, Some(&ca)));
        server.map_err(|error| path_error(Path::new(&path), error))
    }
}

/// Reads the file that a variable names, or else the one in `~/.aws`. A missing file counts as empty.
fn read(path_variable: &str, name: &str) -> io::Result<String> {
    let chosen = variable(path_variable).map(PathBuf::from);
    let Some(path) = chosen.clone().or_else(|| Some(env::home_dir()?.join(".aws").join(name))) else {
        return Ok(String::new());
    };
    match fs::read_to_string(&path) {
        // A service may be barred from its home directory.
        Err(error) if error.kind() == io::ErrorKind::NotFound || chosen.is_none() && !path.exists() => {
            Ok(String::new())
        }
        text => text.map_err(|error| path_error(&path, error)),
    }
}

/// The settings in the sections whose header has these words. One that is indented below `s3 =` is named `s3.NAME`.
fn section(text: &str, header: &[&str]) -> Vec<(String, String)> {
    let mut settings = Vec::new();
    let mut is_inside = false;
    let mut parent = None;

    for line in text.trim_start_matches('\u{feff}').lines() {
        let content = line.trim_start();
        let indent = line.len() - content.len();
        if let Some((words, _)) = content.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = words.split_whitespace().map(|word| word.trim_matches('"')).eq(header.iter().copied());
            parent = None;
        } else if let Some((name, value)) = content.split_once('=').filter(|_| is_inside) {
            if name.starts_with(['#', ';']) {
                continue;
            }

            let value = [" #", " ;"].iter().fold(value, |rest, mark| rest.split_once(*mark).map_or(rest, |it| it.0));
            let name = name.trim().to_lowercase();
            let value = value.trim().to_owned();
            parent = parent.filter(|(_, depth): &(String, usize)| indent > *depth);
            match &parent {
                Some((group, _)) => settings.push((format!("{group}.{name}"), value)),
                None if value.is_empty() => parent = Some((name, indent)),
                None => settings.push((name, value)),
            }
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_has_only_its_own_settings() {
        let text = "[default]\nregion=a\n[profile  b] ; note\r\n# region = c\ns3 =\n  addressing_style = path\n\
                    Region = d # note\ntoken = e#f==\n[profile bb]\nregion = g\n";
        let found = section(text, &["profile", "b"]);
        let found = Vec::from_iter(found.iter().map(|(name, value)| format!("{name} {value}")));
        assert_eq!(found, ["s3.addressing_style path", "region d", "token e#f=="]);
    }
}
