//! An object store in a local or mounted directory. The key of an object is its path below the root.
//!
//! Objects are written under their final names, because the readers of a bucket know from other sources which objects are
//! complete. The root is never created: if it is missing, its file system is probably not mounted.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::{MultipartUpload, ObjectInfo, ObjectStore, StoreError, StoreErrorKind, StoreFuture};
use crate::{Disk, DiskThreads, FileHandle, OpenMode};

#[derive(Clone, Debug)]
pub struct DirectoryStore {
    disk: Arc<dyn Disk>,
    threads: DiskThreads,
    root: Arc<Path>,
}

struct FileUpload {
    store: DirectoryStore,
    key: String,
    file: FileHandle,
    position: u64,
}

impl DirectoryStore {
    /// Creates a store whose file operations run on `threads`.
    pub fn new(disk: Arc<dyn Disk>, threads: DiskThreads, root: &Path) -> Self {
        Self {
            disk,
            threads,
            root: root.into(),
        }
    }

    /// Runs `job` with the path of `key` on a disk thread.
    fn run<T: Send + 'static>(
        &self,
        action: &'static str,
        key: &str,
        job: impl FnOnce(&Self, &Path) -> io::Result<T> + Send + 'static,
    ) -> StoreFuture<'static, T> {
        let store = self.clone();
        let path = self.root.join(key);
        Box::pin(async move {
            let threads = store.threads.clone();
            let job = move || job(&store, &path).map_err(|error| store.describe(action, &path, &error));
            threads.read_cold(job).await
        })
    }

    fn describe(&self, action: &str, path: &Path, error: &io::Error) -> StoreError {
        let kind = match error.kind() {
            ErrorKind::NotFound if self.check_root().is_err() => {
                return StoreError::unavailable(format!("the directory {} does not exist", self.root.display()));
            }
            ErrorKind::NotFound => StoreErrorKind::NotFound,
            ErrorKind::PermissionDenied => StoreErrorKind::Denied,
            _ => StoreErrorKind::Unavailable,
        };
        StoreError::new(kind, format!("cannot {action} {}: {error}", path.display()))
    }

    fn check_root(&self) -> io::Result<()> {
        if self.disk.exists(&self.root)? {
            Ok(())
        } else {
            Err(ErrorKind::NotFound.into())
        }
    }

    fn create(&self, path: &Path) -> io::Result<FileHandle> {
        self.check_root()?;
        self.disk.create_dir_all(path.parent().unwrap_or(&self.root))?;
        let file = self.disk.open(path, OpenMode::Create)?;
        file.set_len(0)?;
        Ok(file)
    }

    /// Makes a file durable, along with the directories between it and the root.
    fn sync(&self, file: &FileHandle, path: &Path) -> io::Result<()> {
        file.sync_all()?;
        let mut parents = path.ancestors().skip(1).take_while(|dir| dir.starts_with(&self.root));
        parents.try_for_each(|dir| self.disk.sync_dir(dir))
    }

    fn walk(&self, directory: String, limit: usize) -> io::Result<Vec<ObjectInfo>> {
        self.check_root()?;
        let mut found = Vec::new();
        let mut pending = vec![directory];
        while let Some(directory) = pending.pop().filter(|_| found.len() < limit) {
            let path: PathBuf = self.root.join(&directory).components().collect();
            let entries = match self.disk.list(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries {
                if !entry.is_dir {
                    found.push(ObjectInfo {
                        key: format!("{directory}{}", entry.name),
                        size_bytes: entry.len,
                        modified: entry.modified,
                    });
                } else if entry.name != "lost+found" {
                    pending.push(format!("{directory}{}/", entry.name));
                }
            }
        }
        found.truncate(limit);
        Ok(found)
    }
}

impl ObjectStore for DirectoryStore {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> StoreFuture<'a, Bytes> {
        self.run("read", key, |store, path| {
            let file = store.disk.open(path, OpenMode::Read)?;
            let len = file.len()?;
            let range = range.map_or(0..len, |range| range.start..range.end.min(len));
            let bytes = file.read_to_vec(range.start, range.end.saturating_sub(range.start) as usize)?;
            Ok(bytes.into())
        })
    }

    fn put<'a>(&'a self, key: &'a str, pieces: Vec<Bytes>) -> StoreFuture<'a, ()> {
        self.run("write", key, move |store, path| {
            let file = store.create(path)?;
            write_pieces(&file, &pieces, 0)?;
            store.sync(&file, path)
        })
    }

    fn start_upload<'a>(&'a self, key: &'a str) -> StoreFuture<'a, Box<dyn MultipartUpload>> {
        Box::pin(async move {
            let upload: Box<dyn MultipartUpload> = Box::new(FileUpload {
                file: self.run("create", key, Self::create).await?,
                store: self.clone(),
                key: key.to_owned(),
                position: 0,
            });
            Ok(upload)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()> {
        self.run("delete", key, |store, path| match store.disk.remove_file(path) {
            Ok(()) => store.disk.sync_dir(path.parent().unwrap_or(&store.root)),
            Err(error) if error.kind() == ErrorKind::NotFound => store.check_root(),
            Err(error) => Err(error),
        })
    }

    fn list<'a>(&'a self, directory: &'a str, limit: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        let start = directory.to_owned();
        self.run("list", directory, move |store, _| store.walk(start, limit))
    }
}

impl MultipartUpload for FileUpload {
    fn put_part(&mut self, pieces: Vec<Bytes>) -> StoreFuture<'static, ()> {
        let file = self.file.clone();
        let start = self.position;
        self.position += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        let range = start..self.position;
        self.store.run("write", &self.key, move |_, _| {
            write_pieces(&file, &pieces, start)?;
            // Write each part back now. A whole segment of dirty pages would make the kernel throttle the appends to the logs.
            file.start_writeback(range.clone());
            file.wait_for_writeback(range.clone())?;
            // The object is not read while the local segment exists. Free its pages, so that the next part reuses them
            // instead of evicting log data.
            file.dont_need(range);
            Ok(())
        })
    }

    fn complete(&mut self) -> StoreFuture<'_, ()> {
        let file = self.file.clone();
        self.store
            .run("sync", &self.key, move |store, path| store.sync(&file, path))
    }

    fn abort(&mut self) -> StoreFuture<'_, ()> {
        self.store.delete(&self.key)
    }
}

fn write_pieces(file: &FileHandle, pieces: &[Bytes], position: u64) -> io::Result<()> {
    let pieces: Vec<&[u8]> = pieces.iter().map(|piece| &piece[..]).collect();
    file.write_all_pieces_at(&pieces, position)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimDisk;

    #[test]
    fn an_uploaded_part_leaves_the_page_cache() {
        let disk = Arc::new(SimDisk::new(1));
        let root = Path::new("/bucket");
        disk.create_dir_all(root).unwrap();
        let store = DirectoryStore::new(disk.clone(), DiskThreads::inline(), root);
        let part = Bytes::from(vec![7_u8; 1 << 20]);
        crate::block_on(async {
            let mut upload = store.start_upload("segment").await.unwrap();
            upload.put_part(vec![part.clone()]).await.unwrap();
            upload.complete().await.unwrap();
            let file = disk.open(&root.join("segment"), OpenMode::Read).unwrap();
            assert!(!file.is_cached(0..1));
            assert!(store.get("segment", None).await.unwrap() == part);
        })
        .unwrap();
    }
}
