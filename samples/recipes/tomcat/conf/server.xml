<?xml version="1.0" encoding="UTF-8"?>
<!-- A Tomcat that saves its sessions in the folder `data`. It stops at SIGTERM, so it needs no shutdown port. -->
<Server port="-1">
  <Service name="Catalina">
    <Connector address="127.0.0.1" port="${port}" />
    <Engine name="Catalina" defaultHost="localhost" backgroundProcessorDelay="1">
      <!-- Instances on one machine must not compile pages into one folder. -->
      <Host name="localhost" workDir="work/${port}" autoDeploy="false" deployOnStartup="false" createDirs="false">
        <Context path="" docBase="ROOT">
          <!-- Saves all sessions at SIGTERM, and the changed ones each second. -->
          <Manager className="org.apache.catalina.session.PersistentManager"
                   saveOnRestart="true" maxIdleBackup="0" processExpiresFrequency="1">
            <Store className="org.apache.catalina.session.FileStore" directory="${user.dir}/data" />
          </Manager>
          <!-- The application has no tag libraries, and the search for them slows each start. -->
          <JarScanner scanClassPath="false" />
        </Context>
      </Host>
    </Engine>
  </Service>
</Server>
