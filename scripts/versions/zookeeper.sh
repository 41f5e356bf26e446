# ZooKeeper: the installed version, and the one in Debian 13. conda-forge has none.

# zookeeper_jars SUITE unpacks the jars of a Debian release, once, and prints
# their directory. It does not change the system's packages or package lists.
zookeeper_jars() (
	dir=$cache/debian/zookeeper-$1
	if [[ ! -e $dir/installed ]]; then
		rm -rf "$dir" && mkdir -p "$dir/lists/partial" && cd "$dir" || exit
		mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
		echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] ${mirror:?apt has no Debian source} $1 main" >sources.list
		apt=(apt-get -qq -o "Dir::Etc::SourceList=$dir/sources.list" -o Dir::Etc::SourceParts=-
			-o "Dir::State::Lists=$dir/lists" -o "Dir::Cache=$dir")
		{ "${apt[@]}" update && "${apt[@]}" download "libzookeeper-java/$1" && dpkg-deb -x ./*.deb .; } >&2 || exit
		touch installed
	fi
	echo "$dir/usr/share/java"
)

zookeeper_tests='^Test(ConformanceSingle|Check.*|RightsAndUsers|UnreadableAncestor|SaturatedChildCounter|EmptyDataDirectory|CloseWithManyLocks)$'
run_tests "ZooKeeper, installed" ./tests/zklock "$zookeeper_tests"
if jars=$(zookeeper_jars trixie); then
	DLM_TEST_ZOOKEEPER_CLASSPATH=$jars/zookeeper-jute.jar:$jars/zookeeper.jar \
		run_tests "ZooKeeper, Debian 13" ./tests/zklock "$zookeeper_tests"
else
	failed+=("ZooKeeper, Debian 13: download")
fi
