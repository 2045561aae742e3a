//! Generates the gRPC server from `proto/trellis.proto`. The messages of jobs and routes also get the JSON form of the
//! HTTP API, which serves those calls.

const REQUESTS: &[&str] = &["JobSpec", "Route", "Retry", "Retention"];
const RESPONSES: &[&str] = &[
    "Job",
    "Attempt",
    "PutJobResponse",
    "PutJobsResponse",
    "CancelJobResponse",
    "ListJobsResponse",
    "Route",
    "Retry",
    "Retention",
    "ListRoutesResponse",
];

#[cfg(feature = "server")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto/trellis.proto");
    let descriptors = protox::compile(["trellis.proto"], ["proto"])?;
    let mut builder = tonic_prost_build::configure()
        .build_client(false)
        .bytes(".")
        .btree_map(".")
        .enum_attribute("JobSpec.schedule", r#"#[derive(serde::Serialize)] #[serde(rename_all = "snake_case")]"#)
        .field_attribute("JobSpec.schedule", "#[serde(flatten)]")
        .field_attribute("JobSpec.meta", r#"#[serde(serialize_with = "super::json::write_meta")]"#)
        .field_attribute("Job.meta", r#"#[serde(deserialize_with = "super::json::read_meta")]"#);
    for message in descriptors.file.iter().flat_map(|file| &file.message_type) {
        let name = message.name();
        if REQUESTS.contains(&name) {
            builder = builder.message_attribute(name, "#[derive(serde::Serialize)]");
            for field in &message.field {
                let skip = r#"#[serde(skip_serializing_if = "super::json::is_default")]"#;
                builder = builder.field_attribute(format!("{name}.{}", field.name()), skip);
            }
        }
        if RESPONSES.contains(&name) {
            builder = builder.message_attribute(name, "#[derive(serde::Deserialize)] #[serde(default)]");
        }
    }
    Ok(builder.compile_fds(descriptors)?)
}

#[cfg(not(feature = "server"))]
fn main() {}
