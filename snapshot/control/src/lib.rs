//! Calls that start and stop SlateDB's background work, or manage checkpoints.
//!
//! They are long async functions, which each calling crate would compile. None of them handles rows. So they have
//! this crate, which is not optimized: docs/decisions/0014-build-times.md.

use std::time::Duration;

use object_store::path::Path;
use slatedb::{
    CheckpointCreateResult, Db, DbBuilder, DbReader, DbReaderBuilder, Error,
    GarbageCollectorBuilder, VersionedManifest, WriteBatch,
    admin::Admin,
    compactor::Compactor,
    config::{CheckpointOptions, CheckpointScope, CloseOptions},
};
use tako_boxed::boxed;
use uuid::Uuid;

/// [`DbBuilder::build`].
#[boxed]
pub async fn open(builder: DbBuilder<Path>) -> Result<Db, Error> {
    builder.build().await
}

/// [`Db::close_with_options`].
#[boxed]
pub async fn close(db: &Db, options: CloseOptions) -> Result<(), Error> {
    db.close_with_options(options).await
}

/// Hands a batch to SlateDB's writer, and waits for a checkpoint that shows it.
#[boxed]
pub async fn commit(
    db: &Db,
    batch: WriteBatch,
    options: &CheckpointOptions,
) -> Result<CheckpointCreateResult, Error> {
    db.write(batch).await?;
    db.create_checkpoint(CheckpointScope::All, options).await
}

/// [`DbReaderBuilder::build`].
#[boxed]
pub async fn open_reader(builder: DbReaderBuilder<Path>) -> Result<DbReader, Error> {
    builder.build().await
}

/// [`DbReader::close`].
#[boxed]
pub async fn close_reader(db: &DbReader) -> Result<(), Error> {
    db.close().await
}

/// [`Admin::read_manifest`] for the newest one.
#[boxed]
pub async fn read_manifest(admin: &Admin) -> Result<Option<VersionedManifest>, Error> {
    admin.read_manifest(None).await
}

/// [`Compactor::run`].
#[boxed]
pub async fn run_compactor(compactor: &Compactor) -> Result<(), Error> {
    compactor.run().await
}

/// [`Compactor::stop`].
#[boxed]
pub async fn stop_compactor(compactor: &Compactor) -> Result<(), Error> {
    compactor.stop().await
}

/// Runs one garbage collection.
#[boxed]
pub async fn collect_garbage(collector: GarbageCollectorBuilder<Path>) {
    collector.build().run_gc_once().await;
}

/// [`Admin::create_detached_checkpoint`].
#[boxed]
pub async fn create_checkpoint(
    admin: &Admin,
    options: &CheckpointOptions,
) -> Result<CheckpointCreateResult, Error> {
    admin.create_detached_checkpoint(options).await
}

/// [`Admin::refresh_checkpoint`].
#[boxed]
pub async fn refresh_checkpoint(admin: &Admin, id: Uuid, lifetime: Duration) -> Result<(), Error> {
    admin.refresh_checkpoint(id, Some(lifetime)).await
}
