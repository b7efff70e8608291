//! The stores of `lock-runtime`, each with the whole [suite](stores), and their servers in both profiles.

mod table;

mod memory {
    stores::suite!(stores::backends::Memory);
}
mod redis {
    stores::suite!(stores::backends::Redis);
    mod restricted {
        stores::suite!(restricted: stores::backends::Redis);
    }
}
mod sentinel {
    stores::suite!(stores::backends::Sentinel);
    mod restricted {
        stores::suite!(restricted: stores::backends::Sentinel);
    }
}
mod cluster {
    stores::suite!(stores::backends::Cluster);
    mod restricted {
        stores::suite!(restricted: stores::backends::Cluster);
    }
}
mod etcd {
    stores::suite!(stores::backends::Etcd);
    mod restricted {
        stores::suite!(restricted: stores::backends::Etcd);
    }
}
mod postgres {
    stores::suite!(stores::backends::Postgres);
    mod restricted {
        stores::suite!(restricted: stores::backends::Postgres);
    }
}
mod redlock {
    stores::suite!(stores::backends::Redlock);
    mod restricted {
        stores::suite!(restricted: stores::backends::Redlock);
    }
}
mod zookeeper {
    stores::suite!(stores::backends::ZooKeeper);
    mod restricted {
        stores::suite!(restricted: stores::backends::ZooKeeper);
    }
}
