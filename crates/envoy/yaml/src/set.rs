//! Reads files and folders as one set, and tells which file a part of it comes from.
//!
//! A set is all files of one command. A group is those that are checked together, and a file can be
//! in several. The first of those groups is the file's home. A path, such as
//! `routes.yaml: spec.http[0]`, begins with the file's name if the file is checked with others.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use crate::alternatives::{self, Footprint};
use crate::documents::{Documents, is_bootstrap, is_resource};
use crate::error::InputError;
use crate::file::{Content, File, Lookup};
use crate::filter::Filter;
use crate::find::Manifest;
use crate::folder::{Listed, Listing, Skipped};
use crate::span::Span;
use crate::unrelated;

#[derive(Debug, Default)]
pub struct Set {
    pub files: Vec<File>,
    pub groups: Vec<Group>,
    pub skipped: Vec<Skipped>,
    /// The index of each file of a folder that can't be read, and the cause.
    pub unreadable: Vec<(usize, String)>,
    /// For each file, the first group that has it.
    first_groups: HashMap<usize, usize>,
    /// The bootstraps that the user has named.
    named_bootstraps: HashSet<usize>,
}

/// Files that are checked together: Kubernetes resources, or one other file with those that it
/// refers to.
#[derive(Debug)]
pub struct Group {
    pub manifest: Manifest,
    /// Indices of the set's files.
    pub files: Vec<usize>,
    pub referred: Vec<Referred>,
    /// The file that each path prefix stands for.
    prefixes: HashMap<String, usize>,
}

/// An xDS file that a file of a group refers to.
#[derive(Debug)]
pub struct Referred {
    /// The beginning of its paths.
    prefix: String,
    /// As the configuration names it.
    pub name: String,
    pub path: PathBuf,
    pub bytes: Vec<u8>,
    /// The file's index, if it is a file of the set too.
    pub file: Option<usize>,
}

/// A filter of a set.
pub struct SetFilter<'s> {
    pub file: &'s str,
    pub group: usize,
    pub manifest: &'s Manifest,
    pub filter: &'s Filter,
}

/// A location as a file, a path inside that file, and a line.
pub struct FileLocation<'p> {
    pub file: usize,
    pub path: &'p str,
    pub line: usize,
}

impl Set {
    /// Reads files and folders, and sorts the files into groups that are checked together. With
    /// `separately`, each file is a group of its own.
    ///
    /// Fails if a named file can't be read or parsed, if a folder's file seems relevant but can't
    /// be parsed, or if nothing is left to check. A folder's unrelated YAML and JSON files go to
    /// `skipped`, and those that can't be read to `unreadable`.
    pub fn read(paths: &[PathBuf], separately: bool, lookup: Lookup) -> Result<Self, InputError> {
        let mut set = Self::default();
        let contents = set.add_files(paths, lookup)?;
        let file_indices = if separately {
            HashMap::new()
        } else {
            set.indices_by_real_path()
        };

        let resource_files = contents
            .iter()
            .filter(|(_, content)| has_resources(content))
            .count();
        let joins_resources = !separately && resource_files > 1;
        // Another tool's JSON is reported as a wrong configuration only if there is nothing else.
        let ignores_other_tools_json = !separately
            && !contents
                .iter()
                .all(|(_, content)| unrelated::is_foreign(content));

        let mut resource_documents = HashMap::new();
        for (index, content) in contents {
            if ignores_other_tools_json && unrelated::is_foreign(&content) {
                set.groups.push(Group::alone(index, Manifest::default()));
                continue;
            }

            let is_joined = joins_resources && has_resources(&content);
            match content {
                Content::Plugin(plugin) => {
                    let manifest = Manifest::from_plugin(plugin);
                    set.groups.push(Group::alone(index, manifest));
                }
                Content::Documents(mut documents) if is_joined => {
                    documents.label_with_file(index, set.file_name(index));
                    resource_documents.insert(index, documents);
                }
                Content::Documents(documents) => {
                    set.groups
                        .push(Group::new(&[(index, &documents)], &file_indices));
                }
            }
        }
        set.drop_referred();
        set.group_resource_files(&resource_documents, &file_indices);
        set.index_first_groups();

        Ok(set)
    }

    /// Records for each file the first group that has it.
    fn index_first_groups(&mut self) {
        for (index, group) in self.groups.iter().enumerate() {
            for file in &group.files {
                self.first_groups.entry(*file).or_insert(index);
            }
        }
    }

    /// Makes the set that [`Self::read`] would make if the file were on disk.
    pub fn from_file(file: File, lookup: Lookup) -> Result<Self, InputError> {
        let group = match file.parse_content(lookup)? {
            Content::Plugin(plugin) => Group::alone(0, Manifest::from_plugin(plugin)),
            Content::Documents(documents) => Group::new(&[(0, &documents)], &HashMap::new()),
        };

        Ok(Self {
            files: vec![file],
            groups: vec![group],
            first_groups: HashMap::from([(0, 0)]),
            ..Self::default()
        })
    }

    /// Each filter once, though its file may be in several groups.
    pub fn filters(&self) -> impl Iterator<Item = SetFilter<'_>> {
        self.groups
            .iter()
            .enumerate()
            .flat_map(|(index, group)| self.filters_first_seen_in(index, group))
    }

    /// Returns the group's filters, except those whose file is also in an earlier group.
    fn filters_first_seen_in<'s>(
        &'s self,
        index: usize,
        group: &'s Group,
    ) -> impl Iterator<Item = SetFilter<'s>> {
        group.manifest.filters.iter().filter_map(move |filter| {
            let file = group.holder(&filter.path, Span::NONE);
            if !self.is_home(index, file) {
                return None;
            }

            Some(SetFilter {
                file: self.file_name(file),
                group: index,
                manifest: &group.manifest,
                filter,
            })
        })
    }

    pub fn file_name(&self, file: usize) -> &str {
        self.files.get(file).map_or("", |file| &file.name)
    }

    /// Whether each of the group's files is a bootstrap that the user has named. No other file can
    /// give it a filter, so it must have one itself.
    pub fn needs_own_filter(&self, group: &Group) -> bool {
        group
            .files
            .iter()
            .all(|file| self.named_bootstraps.contains(file))
    }

    /// Whether this is the first group that has the file.
    pub fn is_home(&self, group: usize, file: usize) -> bool {
        self.first_groups.get(&file) == Some(&group)
    }

    /// Reads and parses the files, and records those that are skipped or unreadable. Returns the
    /// content of each other file with its index. Fails as [`Self::read`] describes. An unreadable
    /// file of a folder is added to `files` too, without bytes.
    fn add_files(
        &mut self,
        paths: &[PathBuf],
        lookup: Lookup,
    ) -> Result<Vec<(usize, Content)>, InputError> {
        let mut listing = Listing::from_paths(paths)?;
        let mut contents = Vec::new();

        for Listed { path, is_named } in std::mem::take(&mut listing.files) {
            let file = match File::read(&path) {
                Ok(file) => file,
                Err(failure) if is_named => return Err(failure),
                Err(failure) => {
                    self.unreadable.push((self.files.len(), failure.0));
                    self.files.push(File {
                        name: path.display().to_string(),
                        bytes: Vec::new(),
                    });
                    continue;
                }
            };

            let content = file.parse_content(lookup);
            if !is_named && let Some(reason) = unrelated::reason(&file, content.as_ref().ok()) {
                listing.skip(&path, reason);
                continue;
            }

            if is_named
                && matches!(&content, Ok(Content::Documents(documents)) if documents.top_level.iter().any(is_bootstrap))
            {
                self.named_bootstraps.insert(self.files.len());
            }
            contents.push((self.files.len(), content?));
            self.files.push(file);
        }
        self.skipped = listing.skipped;

        if contents.is_empty() {
            return Err(self.nothing_to_check(paths));
        }
        Ok(contents)
    }

    /// The error for paths without a file to check, which lists what was left out.
    fn nothing_to_check(&self, paths: &[PathBuf]) -> InputError {
        let skipped = self
            .skipped
            .iter()
            .map(|skipped| format!("\n  {}: {}", skipped.file, skipped.reason));
        let unreadable = self
            .unreadable
            .iter()
            .map(|(_, cause)| format!("\n  {cause}"));
        let left_out: String = skipped.chain(unreadable).collect();

        let folders: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
        let folders = folders.join(", ");
        InputError(format!(
            "{folders}: no YAML or JSON file to check{left_out}"
        ))
    }

    fn indices_by_real_path(&self) -> HashMap<PathBuf, usize> {
        let mut indices = HashMap::new();
        for (index, file) in self.files.iter().enumerate() {
            if let Ok(real_path) = Path::new(&file.name).canonicalize() {
                indices.insert(real_path, index);
            }
        }
        indices
    }

    /// Adds a group for each combination of these files of Kubernetes resources that can be applied
    /// together.
    fn group_resource_files(
        &mut self,
        resource_documents: &HashMap<usize, Documents>,
        file_indices: &HashMap<PathBuf, usize>,
    ) {
        let mut footprints = Vec::new();
        for index in 0..self.files.len() {
            if let Some(documents) = resource_documents.get(&index) {
                let manifest = Manifest::from_documents([documents]);
                footprints.push((index, Footprint::from_manifest(index, &manifest)));
            }
        }

        for files in alternatives::groups(&footprints) {
            let files: Vec<_> = files
                .iter()
                .filter_map(|file| Some((*file, resource_documents.get(file)?)))
                .collect();
            self.groups.push(Group::new(&files, file_indices));
        }
    }

    /// Removes the groups of xDS files, which are checked as part of the files that refer to them.
    /// Of files that refer to each other, one stays.
    fn drop_referred(&mut self) {
        let mut dropped = HashSet::new();
        for group in &self.groups {
            if group.files.iter().any(|file| dropped.contains(file)) {
                continue;
            }
            let referred = group.referred.iter().filter_map(|referred| referred.file);
            dropped.extend(referred.filter(|file| !group.files.contains(file)));
        }

        self.groups
            .retain(|group| !group.files.iter().any(|file| dropped.contains(file)));
    }
}

impl Group {
    /// Builds one manifest from these files. `file_indices` maps canonical paths to the set's
    /// files.
    fn new(files: &[(usize, &Documents)], file_indices: &HashMap<PathBuf, usize>) -> Self {
        let mut referred = Vec::new();
        for (_, documents) in files {
            for xds in &documents.referred {
                let real_path = (!file_indices.is_empty()).then(|| xds.path.canonicalize());
                referred.push(Referred {
                    prefix: format!("{}{}: ", documents.prefix, xds.name),
                    name: xds.name.clone(),
                    path: xds.path.clone(),
                    bytes: xds.bytes.clone(),
                    file: real_path.and_then(|path| file_indices.get(&path.ok()?).copied()),
                });
            }
        }

        Self {
            manifest: Manifest::from_documents(files.iter().map(|(_, documents)| *documents)),
            files: files.iter().map(|(file, _)| *file).collect(),
            referred,
            prefixes: files
                .iter()
                .map(|(file, documents)| (documents.prefix.clone(), *file))
                .collect(),
        }
    }

    /// Creates the group of one file, whose paths have no prefix.
    fn alone(file: usize, manifest: Manifest) -> Self {
        Self {
            manifest,
            files: vec![file],
            referred: Vec::new(),
            prefixes: HashMap::new(),
        }
    }

    /// Returns the index of the group's file that contains this path and span, or that refers to
    /// the xDS file that does.
    pub fn holder(&self, path: &str, span: Span) -> usize {
        span.file
            .or_else(|| Some(self.split_file_prefix(path)?.0))
            .or(self.files.first().copied())
            .unwrap_or_default()
    }

    /// Translates a path and a span of the manifest into a file, and the path inside that file.
    pub fn file_location<'p>(&self, path: &'p str, span: Span) -> FileLocation<'p> {
        let line = span.line;

        for referred in &self.referred {
            if let Some(file) = referred.file
                && let Some(path) = path.strip_prefix(&referred.prefix)
            {
                return FileLocation { file, path, line };
            }
        }

        // A patch in one file can change a filter in another, whose path then keeps the name of its
        // file.
        let file = self.holder(path, span);
        let path = match self.split_file_prefix(path) {
            Some((path_file, rest)) if path_file == file => rest,
            Some(_) | None => path,
        };
        FileLocation { file, path, line }
    }

    /// Whether one of the group's xDS files has a filter, a listener or routes.
    pub fn shapes_requests(&self, xds: &Referred) -> bool {
        let manifest = &self.manifest;
        let filters = manifest.filters.iter().map(|filter| &filter.path);
        let others = manifest.listeners.iter().chain(&manifest.routes);

        let mut paths = filters.chain(others.map(|part| &part.path));
        paths.any(|path| path.starts_with(&xds.prefix))
    }

    /// The path that stands for a whole file.
    pub fn path_prefix(&self, file: usize) -> &str {
        self.prefixes
            .iter()
            .find(|(_, index)| **index == file)
            .map_or("", |(prefix, _)| prefix)
    }

    /// Splits a path into the index of the file that its prefix names, and the rest.
    fn split_file_prefix<'p>(&self, path: &'p str) -> Option<(usize, &'p str)> {
        path.match_indices(": ").find_map(|(at, separator)| {
            let (prefix, rest) = path.split_at_checked(at + separator.len())?;
            Some((*self.prefixes.get(prefix)?, rest))
        })
    }
}

impl Documents {
    /// Labels the paths with the file's name and the spans with its index, so that they differ from
    /// those of all other files.
    fn label_with_file(&mut self, index: usize, name: &str) {
        self.prefix = format!("{name}: ");

        let referred = self.referred.iter_mut().flat_map(|xds| &mut xds.documents);
        let unread = self.unread.iter_mut().map(|unread| &mut unread.node);
        for node in self.top_level.iter_mut().chain(referred).chain(unread) {
            node.set_file(Some(index));
        }
    }
}

fn has_resources(content: &Content) -> bool {
    matches!(content, Content::Documents(documents) if documents.top_level.iter().any(is_resource))
}
