//! Multipart uploads. The object appears only when its upload is completed.

use super::Bucket;
use crate::fault::Fault;
use crate::message::{Part, Upload};
use crate::self_test::nonce;
use aws_sdk_s3::types::{CompletedMultipartUpload, CompletedPart};
use bytes::Bytes;
use std::time::Duration;

/// Assembling an object can take minutes, so it gets the timeout of an upload of this size.
const COMPLETION_BYTES: usize = 16 << 20;
/// The user metadata that holds [`Upload::marker`].
const MARKER_NAME: &str = "orochi-upload";
/// When to look for the object after a failed completion, which may still be running.
const CHECK_DELAYS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(3)];

impl Bucket {
    pub async fn start_upload(&self, key: String) -> Result<Upload, Fault> {
        let (encryption, checksum) = self.upload_options();
        let marker = nonce();
        let request = (self.client.create_multipart_upload().bucket(&self.name).key(&key))
            .metadata(MARKER_NAME, &marker)
            .set_server_side_encryption(encryption)
            .set_ssekms_key_id(self.config.kms_key_id.clone())
            .set_checksum_algorithm(checksum);
        let id = self.send_write(&key, 0, || request.clone().send()).await?.upload_id;
        let id = id.ok_or_else(|| Fault::Other { why: "the response contains no upload ID".into() })?;
        Ok(Upload { bucket: self.name.clone(), key, id, marker })
    }

    pub async fn upload_part(&self, upload: &Upload, number: i32, bytes: Bytes) -> Result<Part, Fault> {
        let request = || {
            (self.client.upload_part().bucket(&self.name).key(&upload.key).upload_id(&upload.id))
                .part_number(number)
                .body(bytes.clone().into())
                .set_checksum_algorithm(self.upload_options().1)
                .send()
        };
        let part = self.send_write(&upload.key, bytes.len(), request).await?;
        Ok(Part {
            etag: part.e_tag,
            crc32: part.checksum_crc32,
            crc32c: part.checksum_crc32_c,
            sha256: part.checksum_sha256,
        })
    }

    pub async fn complete_upload(&self, upload: &Upload, parts: Vec<Part>) -> Result<(), Fault> {
        let parts = parts.into_iter().zip(1..).map(|(part, number)| {
            (CompletedPart::builder().part_number(number).set_e_tag(part.etag))
                .set_checksum_crc32(part.crc32)
                .set_checksum_crc32_c(part.crc32c)
                .set_checksum_sha256(part.sha256)
                .build()
        });
        let request = (self.client.complete_multipart_upload().bucket(&self.name).key(&upload.key))
            .upload_id(&upload.id)
            .multipart_upload(CompletedMultipartUpload::builder().set_parts(Some(parts.collect())).build());
        let Err(fault) = self.send_write(&upload.key, COMPLETION_BYTES, || request.clone().send()).await else {
            return Ok(());
        };
        // Completion is not idempotent: after a lost response, the retry fails with NoSuchUpload.
        for delay in CHECK_DELAYS {
            tokio::time::sleep(delay).await;
            match (self.first_byte(&upload.key).await, &fault) {
                (Ok(found), _) if found.metadata().and_then(|all| all.get(MARKER_NAME)) == Some(&upload.marker) => {
                    return Ok(());
                }
                (Ok(_) | Err(Fault::Gone { .. } | Fault::Truncated { .. }), _) => {}
                (Err(check), Fault::Other { why }) => {
                    let why = format!("{why} (the object may have been written, but could not be checked: {check})");
                    return Err(Fault::Other { why });
                }
                (Err(_), _) => break,
            }
        }
        Err(fault)
    }

    pub async fn abort_upload(&self, upload: &Upload) -> Result<(), Fault> {
        let request = self.client.abort_multipart_upload().bucket(&self.name).key(&upload.key).upload_id(&upload.id);
        self.send_write(&upload.key, 0, || request.clone().send()).await.map(drop)
    }
}
